//! Tells operators when this node's certificate expires: by a metric, and by warnings in the log.

use std::time::Duration;

use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::sign::CertifiedKey;
use rustls::{CertificateError, Error, RootCertStore};

const DAY_S: i64 = 24 * 60 * 60;

/// The log warns when fewer days are left.
const WARNING_DAYS: i64 = 14;

/// What is known of the certificate in use.
#[derive(Default)]
pub(crate) struct Expiry {
    /// When it expires, and how many days were left when it was last looked at.
    seen: Option<(u64, i64)>,
}

impl Expiry {
    /// Sets the metric, and warns if `own` expires soon: at once, and then once a day.
    pub(crate) fn report(&mut self, own: &CertifiedKey) {
        let Some(expires) = own.end_entity_cert().ok().and_then(expiry) else { return };
        metrics::gauge!("quiver_certificate_expiry_timestamp_seconds").set(expires as f64);
        match self.days_to_warn_of(expires, UnixTime::now().as_secs()) {
            None => {}
            Some(days_left @ 0..) => tracing::warn!(
                days_left,
                "the certificate in `tls.cert` expires soon: clients and other nodes will refuse it"
            ),
            Some(_) => {
                tracing::warn!("the certificate in `tls.cert` has expired: clients and other nodes refuse it")
            }
        }
    }

    /// How many days are left, if that is worth a warning now; below 0 the certificate has expired.
    fn days_to_warn_of(&mut self, expires: u64, now: u64) -> Option<i64> {
        let days_left = (expires as i64 - now as i64).div_euclid(DAY_S);
        let is_news = self.seen.replace((expires, days_left)) != Some((expires, days_left));
        (is_news && days_left < WARNING_DAYS).then_some(days_left)
    }
}

/// When the certificate expires, in seconds since 1970.
fn expiry(certificate: &CertificateDer<'_>) -> Option<u64> {
    let certificate = ParsedCertificate::try_from(certificate).ok()?;
    // rustls tells it only of certificates that have expired, as this one will have by then. It looks at that first, so
    // nobody need be trusted.
    let end_of_time = UnixTime::since_unix_epoch(Duration::MAX);
    match verify_server_cert_signed_by_trust_anchor(&certificate, &RootCertStore::empty(), &[], end_of_time, &[]) {
        Err(Error::InvalidCertificate(CertificateError::ExpiredContext { not_after, .. })) => Some(not_after.as_secs()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair, date_time_ymd};

    use super::*;

    #[test]
    fn the_expiry_is_read_from_certificates() {
        // From 2050 on, times have another format.
        for (year, expires) in [(2030, 1_893_456_000), (2100, 4_102_444_800)] {
            let mut params = CertificateParams::new(["localhost".to_owned()]).unwrap();
            params.not_after = date_time_ymd(year, 1, 1);
            let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
            assert_eq!(expiry(certificate.der()), Some(expires));
        }
    }

    #[test]
    fn warnings_begin_two_weeks_before_and_come_once_a_day() {
        const DAY: u64 = DAY_S as u64;
        let (mut known, expires) = (Expiry::default(), 100 * DAY);
        for (now, want) in [
            (50 * DAY, None),
            (86 * DAY, None),
            (86 * DAY + 1, Some(13)),
            (86 * DAY + 6, None),
            (87 * DAY + 1, Some(12)),
            (100 * DAY, Some(0)),
            (100 * DAY + 1, Some(-1)),
            (100 * DAY + 6, None),
        ] {
            assert_eq!(known.days_to_warn_of(expires, now), want, "{now}");
        }
        assert_eq!(known.days_to_warn_of(expires - 1, 100 * DAY + 6), Some(-1), "another certificate");
    }
}
