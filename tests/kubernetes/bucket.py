"""An S3 server in the namespace of a release."""

from release import IMAGE, wait_until


def start_bucket(release):
    """Starts SeaweedFS, and returns the values that keep backups in it."""
    flags = ["-dir=/tmp", "-ip=127.0.0.1", "-ip.bind=0.0.0.0", "-master.telemetry=false", "-master.volumeSizeLimitMB=64", "-volume.max=100"]
    keys = ["--env=AWS_ACCESS_KEY_ID=key", "--env=AWS_SECRET_ACCESS_KEY=secret"]
    release.kubectl("run", "bucket", f"--image={IMAGE}:seaweedfs", "--port=8333", "--expose", *keys, "--", "server", "-s3", *flags)

    def has_bucket():
        script = "s3.bucket.create -name backups\ns3.bucket.list\n"
        return "backups\t" in release.kubectl("exec", "--stdin", "bucket", "--", "timeout", "20", "quiver", "shell", stdin=script)

    wait_until(has_bucket)
    url = f"http://bucket.{release.namespace}.svc:8333"
    return {
        "config": {"backups": {"s3_config": {"bucket": "backups", "region": "us-east-1", "endpoint_url": url}}},
        "extraEnv": [
            {"name": f"QUIVER__BACKUPS__S3_CONFIG__{name}", "value": value}
            for name, value in [("ACCESS_KEY", "key"), ("SECRET_KEY", "secret")]
        ],
    }
