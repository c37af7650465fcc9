//! Opens a bucket of S3, Azure Blob Storage or Google Cloud Storage.
//!
//! The rest of the crate relies only on what all three guarantee:
//! - An object appears whole or not at all, and every read and listing after that has it.
//! - An upload may have 10,000 parts of 5 MiB to 4,000 MiB.
//! - No request is conditional, so each can be repeated. The exception is the one that completes an upload to Azure; see `objects`.

mod address;
mod aws;
mod client;

use std::path::PathBuf;
use std::sync::Arc;
use std::{env, fmt, fs, io};

use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::{Certificate, ClientOptions, ObjectStore};
use quiver_tls::scheme_of;

pub use address::BucketAddress;
use client::{Connector, retries};

/// A bucket and how to access it. Whatever is not set here is read from the environment variables of its cloud.
#[derive(Clone, PartialEq, Eq)]
#[allow(missing_docs, reason = "the fields name themselves")]
pub struct S3Settings {
    /// The name of an S3 bucket, `gs://BUCKET` or `az://CONTAINER@ACCOUNT`.
    pub bucket: String,
    pub region: Option<String>,
    /// Used only together with `secret_key`.
    pub access_key: Option<String>,
    /// On Azure, this is the key of the storage account.
    pub secret_key: Option<String>,
    /// It replaces the cloud's own endpoint, and begins with `http://` or `https://`.
    pub endpoint_url: Option<String>,
    /// PEM file of authorities that are trusted beside the system's. It is read when the bucket is opened.
    pub ca_cert: Option<PathBuf>,
}

/// The secret stays out of logs.
impl fmt::Debug for S3Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("S3Settings")
            .field("bucket", &self.bucket)
            .field("region", &self.region)
            .field("access_key", &self.access_key)
            .field("endpoint_url", &self.endpoint_url)
            .finish_non_exhaustive()
    }
}

impl S3Settings {
    /// Returns the bucket as a URL, with which the locations of its objects begin.
    pub(crate) fn url(&self) -> String {
        self.bucket.parse().map_or_else(|_| self.bucket.clone(), |address: BucketAddress| address.to_string())
    }

    /// Opens the bucket, which is not contacted before its first use.
    pub(crate) fn open(&self) -> io::Result<Arc<dyn ObjectStore>> {
        let options = self.authorities()?.into_iter().fold(client::options(), ClientOptions::with_root_certificate);
        Ok(match self.bucket.parse().map_err(io::Error::other)? {
            BucketAddress::S3 { bucket } => {
                let builder = aws::builder(self, &bucket, options);
                Arc::new(builder.with_retry(retries()).with_http_connector(Connector).build()?)
            }
            BucketAddress::Azure { container, account } => {
                let builder = self.azure_builder(options).with_container_name(container).with_account(account);
                Arc::new(builder.with_retry(retries()).with_http_connector(Connector).build()?)
            }
            BucketAddress::Google { bucket } => {
                let builder = self.google_builder(options).with_bucket_name(bucket);
                Arc::new(builder.with_retry(retries()).with_http_connector(Connector).build()?)
            }
        })
    }

    fn azure_builder(&self, options: ClientOptions) -> MicrosoftAzureBuilder {
        let mut builder = MicrosoftAzureBuilder::from_env();
        if let Some(endpoint) = &self.endpoint_url {
            builder = builder.with_endpoint(endpoint.trim_end_matches('/').to_owned());
        }
        if let Some(key) = &self.secret_key {
            // A token in the environment would otherwise take precedence.
            builder = builder.with_access_key(key).with_credential_type("access_key");
        }
        let endpoint = builder.get_config_value(&AzureConfigKey::Endpoint);
        builder.with_client_options(for_endpoint(options, endpoint.as_deref()))
    }

    fn google_builder(&self, options: ClientOptions) -> GoogleCloudStorageBuilder {
        // `from_env` would take the variable SERVICE_ACCOUNT, which pods often have for other purposes, for the path of a key file.
        // Bulk deletions need the JSON API, and an endpoint may have only the XML API.
        let mut builder = GoogleCloudStorageBuilder::new().with_disable_bulk_delete(true);
        if let Ok(path) = env::var("GOOGLE_APPLICATION_CREDENTIALS") {
            builder = builder.with_application_credentials(path);
        }
        if let Some(endpoint) = &self.endpoint_url {
            builder = builder.with_base_url(endpoint.trim_end_matches('/'));
        }
        builder.with_client_options(for_endpoint(options, self.endpoint_url.as_deref()))
    }

    /// Returns the authorities in `ca_cert`.
    fn authorities(&self) -> io::Result<Vec<Certificate>> {
        let Some(path) = &self.ca_cert else { return Ok(Vec::new()) };
        let pem =
            fs::read(path).map_err(|error| io::Error::other(format!("cannot read {}: {error}", path.display())))?;
        Ok(Certificate::from_pem_bundle(&pem)?)
    }
}

/// Allows unencrypted connections only if the endpoint asks for them.
fn for_endpoint(options: ClientOptions, endpoint: Option<&str>) -> ClientOptions {
    options.with_allow_http(endpoint.and_then(scheme_of).as_deref() == Some("http"))
}
