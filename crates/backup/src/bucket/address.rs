//! Parses the setting `bucket`, whose scheme names the cloud.

use std::fmt;
use std::str::FromStr;

use object_store::azure::AzureAccessKey;

/// Other tools write this after the account of an Azure container.
const AZURE_DOMAIN: &str = ".blob.core.windows.net";

/// A bucket and its kind of service.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the fields name themselves")]
pub enum BucketAddress {
    /// `BUCKET` or `s3://BUCKET`, on AWS or a compatible service.
    S3 { bucket: String },
    /// `az://CONTAINER@ACCOUNT`.
    Azure { container: String, account: String },
    /// `gs://BUCKET`.
    Google { bucket: String },
}

impl FromStr for BucketAddress {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<BucketAddress, &'static str> {
        let Some((scheme, rest)) = text.split_once("://") else {
            return Ok(BucketAddress::S3 { bucket: text.to_owned() });
        };
        let name = rest.trim_end_matches('/');
        let address = match (scheme.to_ascii_lowercase().as_str(), name.split_once('@')) {
            ("s3", None) => BucketAddress::S3 { bucket: name.to_owned() },
            ("gs", None) => BucketAddress::Google { bucket: name.to_owned() },
            ("az", Some((container, host))) => {
                let account = host.strip_suffix(AZURE_DOMAIN).unwrap_or(host);
                BucketAddress::Azure { container: container.to_owned(), account: account.to_owned() }
            }
            _ => return Err(EXPECTED),
        };
        match &address {
            _ if name.contains('/') => {
                Err("it must name a bucket without a path; for backups, use the setting `backups.prefix`")
            }
            _ if name.is_empty() => Err(EXPECTED),
            BucketAddress::Azure { container, account } if container.is_empty() || !is_account(account) => {
                Err(EXPECTED)
            }
            _ => Ok(address),
        }
    }
}

impl BucketAddress {
    /// Returns whether the service can use this secret key. That of Azure is in Base64.
    pub fn accepts_secret_key(&self, key: &str) -> bool {
        !matches!(self, BucketAddress::Azure { .. }) || AzureAccessKey::try_new(key).is_ok()
    }
}

const EXPECTED: &str = "it must be the name of an S3 bucket, gs://BUCKET or az://CONTAINER@ACCOUNT";

/// The account becomes a part of the host name to which credentials are sent.
fn is_account(name: &str) -> bool {
    !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric())
}

impl fmt::Display for BucketAddress {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            BucketAddress::S3 { bucket } => write!(out, "s3://{bucket}"),
            BucketAddress::Azure { container, account } => write!(out, "az://{container}@{account}"),
            BucketAddress::Google { bucket } => write!(out, "gs://{bucket}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_bucket_has_one_url() {
        for (text, url) in [
            ("a.b", "s3://a.b"),
            ("S3://a/", "s3://a"),
            ("gs://a_b.c", "gs://a_b.c"),
            ("az://c@a1", "az://c@a1"),
            ("az://c@a1.blob.core.windows.net/", "az://c@a1"),
        ] {
            assert_eq!(text.parse::<BucketAddress>().unwrap().to_string(), url);
        }
    }

    #[test]
    fn other_addresses_are_refused() {
        for text in ["gs://", "az://c", "az://@a", "az://c@", "az://c@a.example.com", "gs://a@b", "https://a"] {
            assert_eq!(text.parse::<BucketAddress>(), Err(EXPECTED), "{text}");
        }
        for text in ["s3://a/b", "gs://a/b", "az://c@a/b"] {
            assert!(text.parse::<BucketAddress>().unwrap_err().contains("without a path"), "{text}");
        }
    }
}
