//! Settings of an S3 bucket. Those that are not configured are read from the environment (`AWS_...`), then from a profile, as AWS's
//! own tools do. Credentials that are in neither come from a web identity, the container's or the instance's metadata service.

use std::path::PathBuf;
use std::sync::Arc;
use std::{env, fs};

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, AwsCredential, Checksum};
use object_store::{ClientOptions, StaticCredentialProvider};

use super::{S3Settings, for_endpoint};

/// Profile settings for sources of credentials that are not supported.
const UNSUPPORTED_SOURCES: [&str; 5] =
    ["source_profile", "credential_source", "credential_process", "sso_session", "sso_start_url"];

pub(super) fn builder(settings: &S3Settings, bucket: &str, options: ClientOptions) -> AmazonS3Builder {
    let mut builder = AmazonS3Builder::from_env().with_bucket_name(bucket);
    if let Some(region) = &settings.region {
        builder = builder.with_region(region);
    }
    if let Some(endpoint) = &settings.endpoint_url {
        // This key wins over the one that `with_endpoint` sets, and the environment may have set it.
        builder = builder.with_config(AmazonS3ConfigKey::S3Endpoint, endpoint);
    }
    if let (Some(key_id), Some(secret_key)) = (settings.access_key.clone(), settings.secret_key.clone()) {
        // Without a token: one from the environment would belong to other keys.
        let credential = AwsCredential { key_id, secret_key, token: None };
        builder = builder.with_credentials(Arc::new(StaticCredentialProvider::new(credential)));
    }
    let builder = with_profile(builder, &profile());
    let endpoint = [AmazonS3ConfigKey::S3Endpoint, AmazonS3ConfigKey::Endpoint];
    let endpoint = endpoint.iter().find_map(|key| builder.get_config_value(key));
    with_checksums(builder, endpoint.as_deref()).with_client_options(for_endpoint(options, endpoint.as_deref()))
}

/// Lets uploads to AWS carry checksums, which buckets with Object Lock require. Some other services refuse them.
fn with_checksums(builder: AmazonS3Builder, endpoint: Option<&str>) -> AmazonS3Builder {
    let is_aws = endpoint.is_none_or(|endpoint| endpoint.contains(".amazonaws.com"));
    match is_aws && builder.get_config_value(&AmazonS3ConfigKey::Checksum).is_none() {
        true => builder.with_checksum_algorithm(Checksum::SHA256),
        false => builder,
    }
}

/// Adds settings of the profile that are not set yet.
fn with_profile(mut builder: AmazonS3Builder, profile: &[(String, String)]) -> AmazonS3Builder {
    use AmazonS3ConfigKey::{AccessKeyId, SecretAccessKey, Token};
    let has_credentials = builder.get_config_value(&AccessKeyId).is_some();
    for (name, value) in profile {
        let Ok(key) = name.parse::<AmazonS3ConfigKey>() else { continue };
        // Credentials of two sources must not be mixed.
        let is_taken = has_credentials && matches!(key, AccessKeyId | SecretAccessKey | Token);
        if !is_taken && builder.get_config_value(&key).is_none() {
            builder = builder.with_config(key, value);
        }
    }
    builder
}

/// The settings of the profile that `AWS_PROFILE` names, or of the default one.
fn profile() -> Vec<(String, String)> {
    let chosen = env::var("AWS_PROFILE").ok();
    let read = |(variable, file): (&str, &str)| {
        let beside_others = || Some(env::home_dir()?.join(".aws").join(file));
        fs::read_to_string(env::var_os(variable).map(PathBuf::from).or_else(beside_others)?).ok()
    };
    let files = [("AWS_SHARED_CREDENTIALS_FILE", "credentials"), ("AWS_CONFIG_FILE", "config")];
    let name = chosen.as_deref().unwrap_or("default");
    let settings: Vec<_> = files.into_iter().filter_map(read).flat_map(|text| section(&text, name)).collect();
    if settings.is_empty() && chosen.is_some() {
        tracing::warn!(profile = name, "the profile in AWS_PROFILE is in neither the credentials nor the config file");
    }
    let has_keys = settings.iter().any(|(key, _)| key == "aws_access_key_id");
    if let Some((key, _)) = settings.iter().find(|(key, _)| !has_keys && UNSUPPORTED_SOURCES.contains(&key.as_str())) {
        tracing::warn!(
            profile = name,
            setting = key,
            "this setting of the AWS profile is not supported; configure an access key for the bucket instead"
        );
    }
    settings
}

/// The lines `key = value` below `[name]` or `[profile name]`.
fn section(text: &str, name: &str) -> Vec<(String, String)> {
    let heading = |line: &str| {
        let heading = line.trim().strip_prefix('[')?.split(']').next()?.trim();
        Some(heading.strip_prefix("profile ").unwrap_or(heading).trim().to_owned())
    };
    let lines = text.lines().skip_while(|line| heading(line).as_deref() != Some(name)).skip(1);
    let settings = lines.take_while(|line| heading(line).is_none()).filter_map(|line| line.split_once('='));
    settings.map(|(key, value)| (key.trim().to_owned(), value.trim().to_owned())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_section_ends_where_the_next_begins() {
        let text =
            "[default]\nregion=a\n# note = 1\n[profile b ]\n region = c = d\nempty =\n\n[sso-session b]\nregion = e\n";
        let of =
            |name| section(text, name).into_iter().map(|(key, value)| format!("{key}:{value}")).collect::<Vec<_>>();
        assert_eq!(of("default"), ["region:a", "# note:1"]);
        assert_eq!(of("b"), ["region:c = d", "empty:"]);
        assert_eq!(of("c"), Vec::<String>::new());
    }

    #[test]
    fn only_uploads_to_aws_have_checksums_by_default() {
        let has_checksums = |endpoint| {
            with_checksums(AmazonS3Builder::new(), endpoint).get_config_value(&AmazonS3ConfigKey::Checksum).is_some()
        };
        let endpoints = [None, Some("https://s3.eu-central-1.amazonaws.com"), Some("https://s3.example.com")];
        assert_eq!(endpoints.map(has_checksums), [true, true, false]);
    }

    #[test]
    fn credentials_of_two_sources_are_not_mixed() {
        use AmazonS3ConfigKey::{AccessKeyId, Region, SecretAccessKey, Token};
        let profile = [
            ("aws_access_key_id", "theirs"),
            ("aws_secret_access_key", "secret"),
            ("aws_session_token", "token"),
            ("region", "r"),
            ("output", "json"),
        ];
        let profile = profile.map(|(key, value)| (key.to_owned(), value.to_owned()));
        let values = |builder: AmazonS3Builder| {
            let builder = with_profile(builder, &profile);
            [AccessKeyId, SecretAccessKey, Token, Region].map(|key| builder.get_config_value(&key).unwrap_or_default())
        };
        assert_eq!(values(AmazonS3Builder::new()), ["theirs", "secret", "token", "r"]);
        let own = AmazonS3Builder::new().with_access_key_id("own").with_region("s");
        assert_eq!(values(own), ["own", "", "", "s"]);
    }
}
