//! When certificates, CA bundles and revocation lists expire.

use crate::identity::Identity;
use crate::pem::PemFile;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer};
use std::time::Duration;
use x509_cert::der::asn1::AnyRef;
use x509_cert::der::{Decode, Encode};
use x509_cert::time::Time;
use x509_cert::{Certificate, TbsCertificate};

const NOTICE_MAX: Duration = Duration::from_secs(30 * 24 * 3600);
/// Certificate managers renew a short-lived certificate when a third of its lifetime is left, so
/// the notice is a smaller part.
const LIFETIME_PER_NOTICE: u32 = 4;

/// A validity period.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Expiry {
    from: Time,
    until: Time,
}

impl Expiry {
    /// That of the first certificate in a chain to expire.
    pub fn of_chain(chain: &[CertificateDer<'_>]) -> Option<Self> {
        let all = parsed(chain).into_iter().map(|it| Self::of(&it));
        all.min_by_key(Self::end)
    }

    /// That of the CA that has issued `chain`, or else of the last CA to expire. A bundle often has
    /// CAs that are no longer used.
    pub fn of_bundle(bundle: &PemFile, chain: &[CertificateDer<'_>]) -> Option<Self> {
        let (authorities, chain) = (parsed(&bundle.certificates().ok()?), parsed(chain));
        let is_issuer = |ca: &TbsCertificate| chain.iter().any(|it| it.issuer == ca.subject);
        let rank = |ca: &&TbsCertificate| (is_issuer(ca), Self::of(ca).end());
        authorities.iter().max_by_key(rank).map(Self::of)
    }

    /// That of the first list in a file to expire. OpenSSL then rejects all certificates of its CA.
    pub fn of_revocation_lists(file: &PemFile) -> Option<Self> {
        let lists = CertificateRevocationListDer::pem_slice_iter(&file.bytes).flatten();
        let all = lists.filter_map(|list| Self::of_revocation_list(&list));
        all.min_by_key(Self::end)
    }

    /// Such as `expires at 2030-01-01T00:00:00Z`, if the renewal is overdue. `now` is the time since
    /// the Unix epoch.
    pub fn warning(&self, now: Duration) -> Option<String> {
        let lifetime = self.end().saturating_sub(self.from.to_unix_duration());
        let notice = NOTICE_MAX.min(lifetime / LIFETIME_PER_NOTICE);
        match self.end().checked_sub(now) {
            None => Some(format!("expired at {}", self.until)),
            Some(left) => (left < notice).then(|| format!("expires at {}", self.until)),
        }
    }

    /// Whether `loaded` is reported, and the file now has a later expiry.
    pub fn is_renewed(loaded: Option<Self>, on_disk: Option<Self>, now: Duration) -> bool {
        let both = loaded.zip(on_disk);
        both.is_some_and(|(old, new)| old.warning(now).is_some() && new.end() > old.end())
    }

    fn of(certificate: &TbsCertificate) -> Self {
        Self {
            from: certificate.validity.not_before,
            until: certificate.validity.not_after,
        }
    }

    /// The times in a `tbsCertList` (RFC 5280) are `thisUpdate` and `nextUpdate`.
    fn of_revocation_list(list: &[u8]) -> Option<Self> {
        let parts = Vec::<AnyRef<'_>>::from_der(list).ok()?;
        let fields: Vec<AnyRef<'_>> = parts.first()?.decode_as().ok()?;
        let time = |field: &AnyRef<'_>| Time::from_der(&field.to_der().ok()?).ok();
        let mut times = fields.iter().filter_map(time);
        Some(Self {
            from: times.next()?,
            until: times.next()?,
        })
    }

    fn end(&self) -> Duration {
        self.until.to_unix_duration()
    }
}

pub(crate) fn expiries(
    identity: Option<&Identity>,
    bundle: Option<&PemFile>,
) -> [Option<Expiry>; 2] {
    let chain = identity
        .and_then(|it| it.certificates().ok())
        .unwrap_or_default();
    [
        Expiry::of_chain(&chain),
        bundle.and_then(|it| Expiry::of_bundle(it, &chain)),
    ]
}

fn parsed(certificates: &[CertificateDer<'_>]) -> Vec<TbsCertificate> {
    let all = certificates.iter().flat_map(|it| Certificate::from_der(it));
    all.map(|it| it.tbs_certificate).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::{
        CertificateParams, CertificateRevocationListParams, DnType, Issuer, KeyIdMethod, KeyPair,
        date_time_ymd,
    };

    const DAY: Duration = Duration::from_secs(24 * 3600);

    fn file(text: String) -> PemFile {
        PemFile {
            path: "test.pem".into(),
            bytes: text.into_bytes(),
        }
    }

    /// Self-signed, and valid from 2030 until the first of this month.
    fn certificate(name: &str, (year, month): (i32, u8)) -> String {
        let mut parameters = CertificateParams::default();
        parameters.distinguished_name.push(DnType::CommonName, name);
        parameters.not_before = date_time_ymd(2030, 1, 1);
        parameters.not_after = date_time_ymd(year, month, 1);
        let key = KeyPair::generate().unwrap();
        parameters.self_signed(&key).unwrap().pem()
    }

    #[test]
    fn the_notice_is_a_month_or_a_quarter_of_a_short_lifetime() {
        for (end, notice_days) in [((2031, 1), 30), ((2030, 2), 8)] {
            let chain = file(certificate("a", end) + &certificate("b", (2040, 1)));
            let expiry = Expiry::of_chain(&chain.certificates().unwrap()).unwrap();
            let before = |days| expiry.warning(expiry.end() - DAY * days);
            assert_eq!(before(notice_days), None);
            assert!(
                before(notice_days - 1)
                    .unwrap()
                    .starts_with("expires at 203")
            );
            let after = expiry.warning(expiry.end() + DAY).unwrap();
            assert!(after.starts_with("expired"));
        }
    }

    #[test]
    fn an_old_ca_matters_only_if_it_has_issued_the_certificate() {
        let old = certificate("old", (2031, 1));
        let bundle = file(old.clone() + &certificate("new", (2040, 1)));
        let end = |chain| Expiry::of_bundle(&bundle, chain).unwrap().until.to_string();
        let issued = file(old).certificates().unwrap();
        assert_eq!(end(&[]), "2040-01-01T00:00:00Z");
        assert_eq!(end(&issued), "2031-01-01T00:00:00Z");
    }

    #[test]
    fn a_revocation_list_expires_at_its_next_update() {
        let list = CertificateRevocationListParams {
            this_update: date_time_ymd(2030, 1, 1),
            next_update: date_time_ymd(2030, 2, 1),
            crl_number: 1.into(),
            issuing_distribution_point: None,
            revoked_certs: Vec::new(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let issuer = Issuer::new(CertificateParams::default(), KeyPair::generate().unwrap());
        let list = file(list.signed_by(&issuer).unwrap().pem().unwrap());
        let expiry = Expiry::of_revocation_lists(&list).unwrap();
        assert_eq!(expiry.until.to_string(), "2030-02-01T00:00:00Z");
    }
}
