"""Copies of a release's volumes. They stand in for VolumeSnapshots, which need a CSI driver."""

import contextlib
import json

from release import IMAGE, NAME, TIMEOUT_S

DATA, USER = "/var/lib/quiver", 65532
#: The server keeps running. The copy is repeated until no file has changed meanwhile, so that it shows a single moment.
COPY = f"""
cd {DATA}
state() {{ find storage -printf '%p %s %T@\\n'; }}
until before="$(state)" && tar --create --sparse --file /tmp/volume.tar storage && [ "$before" = "$(state)" ]; do sleep 0.2; done
gzip --fast </tmp/volume.tar | base64
"""


def copy_volume(release, number):
    """Returns the contents of a pod's volume."""
    return release.kubectl("exec", f"{NAME}-{number}", "--", "sh", "-c", COPY)


def create_volumes(release, copies):
    """Creates the claims that the pods of a new release will use, and fills them with the copies."""
    for number, copy in enumerate(copies):
        claim = f"storage-{NAME}-{number}"
        spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "20Gi"}}}
        create(release, "PersistentVolumeClaim", claim, spec)
        with mounted(release, claim) as pod:
            release.kubectl("exec", "--stdin", pod, "--", "sh", "-c", f"base64 --decode | tar --extract --gzip -C {DATA}", stdin=copy)


def create(release, kind, name, spec):
    manifest = {"apiVersion": "v1", "kind": kind, "metadata": {"name": name}, "spec": spec}
    release.kubectl("create", "--filename=-", stdin=json.dumps(manifest))


@contextlib.contextmanager
def mounted(release, claim):
    """Runs a pod that has the volume, and yields its name."""
    mounts = [{"name": "data", "mountPath": DATA}]
    spec = {
        "containers": [{"name": "fill", "image": f"{IMAGE}:new", "command": ["sleep", "infinity"], "volumeMounts": mounts}],
        "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": claim}}],
        "securityContext": {"fsGroup": USER},
        "terminationGracePeriodSeconds": 0,
    }
    create(release, "Pod", claim, spec)
    release.kubectl("wait", "--for=condition=Ready", f"pod/{claim}", f"--timeout={TIMEOUT_S}s")
    yield claim
    release.kubectl("delete", "pod", claim)
