//! Verifies a server against authorities that the user has named, for `Builder::tls_lenient`.
//!
//! rustls follows the rules of the public web. Certificates for Redis usually come from a few `openssl` commands, and break
//! three of those rules. This verifier also accepts a certificate that
//! - has version 1 (`openssl x509 -req`), or is marked as an authority (`openssl req -x509`), if a named authority has signed
//!   it directly;
//! - has no host among its alternative names, unless its common name is another host.

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{
    CertificateDer, ServerName, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer, UnixTime,
};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use webpki::RawPublicKeyEntity;
use x509_cert::der::asn1::{BitStringRef, ObjectIdentifier};
use x509_cert::der::oid::AssociatedOid as _;
use x509_cert::der::oid::db::rfc5280::ID_KP_SERVER_AUTH;
use x509_cert::der::{self, Decode as _, Encode as _};
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::ext::pkix::{BasicConstraints, ExtendedKeyUsage, NameConstraints, SubjectAltName};
use x509_cert::{Certificate, Version};

/// `nsCertType`, by which the script that comes with Redis tells clients from servers, and its bit for servers.
const NETSCAPE_TYPE: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.16.840.1.113730.1.1");
const NETSCAPE_SERVER_BIT: usize = 1;

#[derive(Debug)]
pub(super) struct LenientVerifier {
    roots: RootCertStore,
    /// The authorities that may sign any name.
    unconstrained: Vec<Certificate>,
    algorithms: WebPkiSupportedAlgorithms,
    /// The user has said which name the certificate must have.
    name_required: bool,
}

impl LenientVerifier {
    pub(super) fn new(
        roots: RootCertStore,
        authorities: &[CertificateDer<'_>],
        provider: &CryptoProvider,
        name_required: bool,
    ) -> Self {
        let parsed = authorities.iter().filter_map(|authority| parse(authority).ok());
        let unconstrained = parsed.filter(is_unconstrained).collect();
        Self { roots, unconstrained, algorithms: provider.signature_verification_algorithms, name_required }
    }

    fn check_signed_directly(&self, certificate: &Certificate) -> Result<(), Error> {
        let content = certificate.tbs_certificate();
        let (signed, signature) =
            (content.to_der().map_err(bad_encoding)?, certificate.signature().raw_bytes());
        let has_signed = |authority: &Certificate| {
            authority.tbs_certificate().subject() == content.issuer()
                && check_signature(authority, self.algorithms.all, &signed, signature).is_ok()
        };
        require(self.unconstrained.iter().any(has_signed), CertificateError::UnknownIssuer)
    }

    /// Whether an authority may sign only some names. rustls checks that for alternative names, not for a common name.
    fn limits_names(&self, intermediates: &[CertificateDer<'_>]) -> bool {
        self.roots.roots.iter().any(|root| root.name_constraints.is_some())
            || !intermediates.iter().all(|one| parse(one).is_ok_and(|one| is_unconstrained(&one)))
    }

    fn check_common_name(&self, certificate: &Certificate, server: &ServerName<'_>) -> Result<(), Error> {
        let name = certificate.tbs_certificate().subject().common_name().map_err(bad_encoding)?;
        let name = name.map(|name| name.value().to_ascii_lowercase()).unwrap_or_default();
        let host = server.to_str().to_ascii_lowercase();
        let wildcard = host.split_once('.').map(|(_, domain)| format!("*.{domain}"));
        let is_this_host = name == host || wildcard.as_ref() == Some(&name);
        let fits_any_host = is_label(&name) && !self.name_required;
        let mismatch =
            CertificateError::NotValidForNameContext { expected: server.to_owned(), presented: vec![name] };
        require(is_this_host || fits_any_host, mismatch)
    }
}

impl ServerCertVerifier for LenientVerifier {
    fn verify_server_cert(
        &self,
        der: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let certificate = parse(der)?;
        check_dates(&certificate, now)?;
        check_purpose(&certificate)?;
        if certificate.tbs_certificate().version() == Version::V1 {
            self.check_signed_directly(&certificate)?;
        } else {
            // This also refuses critical extensions that are unknown.
            let parsed = ParsedCertificate::try_from(der)?;
            if is_authority(&certificate) {
                self.check_signed_directly(&certificate)?;
            } else {
                verify_server_cert_signed_by_trust_anchor(
                    &parsed,
                    &self.roots,
                    intermediates,
                    now,
                    self.algorithms.all,
                )?;
            }
        }
        if has_alternative_host(&certificate)? || self.limits_names(intermediates) {
            verify_server_name(&ParsedCertificate::try_from(der)?, server)?;
        } else {
            self.check_common_name(&certificate, server)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let scheme = self.algorithms.mapping.iter().find(|(scheme, _)| *scheme == signed.scheme);
        let (_, algorithms) = scheme.ok_or(CertificateError::BadSignature)?;
        check_signature(&parse(der)?, algorithms, message, signed.signature())?;
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature_with_raw_key(message, &public_key(&parse(der)?)?, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

fn check_dates(certificate: &Certificate, now: UnixTime) -> Result<(), Error> {
    let validity = certificate.tbs_certificate().validity();
    require(
        validity.not_before.to_unix_duration().as_secs() <= now.as_secs(),
        CertificateError::NotValidYet,
    )?;
    require(now.as_secs() <= validity.not_after.to_unix_duration().as_secs(), CertificateError::Expired)
}

/// A client must not pass for a server with its own certificate.
fn check_purpose(certificate: &Certificate) -> Result<(), Error> {
    let by_usage = extension(certificate, ExtendedKeyUsage::OID).is_none_or(|value| {
        ExtendedKeyUsage::from_der(value).is_ok_and(|usage| usage.0.contains(&ID_KP_SERVER_AUTH))
    });
    let by_type = extension(certificate, NETSCAPE_TYPE).is_none_or(|value| {
        BitStringRef::from_der(value).is_ok_and(|types| types.bits().nth(NETSCAPE_SERVER_BIT) == Some(true))
    });
    require(by_usage && by_type, CertificateError::InvalidPurpose)
}

fn check_signature(
    signer: &Certificate,
    algorithms: &[&dyn SignatureVerificationAlgorithm],
    message: &[u8],
    signature: &[u8],
) -> Result<(), Error> {
    let key = public_key(signer)?;
    let key = RawPublicKeyEntity::try_from(&key).map_err(|_| CertificateError::BadEncoding)?;
    let valid =
        algorithms.iter().any(|algorithm| key.verify_signature(*algorithm, message, signature).is_ok());
    require(valid, CertificateError::BadSignature)
}

/// A common name that is neither a domain nor an IP address, such as `redis` or `Example Inc.`
fn is_label(name: &str) -> bool {
    name.trim().contains(' ') || !name.contains(['.', ':'])
}

fn has_alternative_host(certificate: &Certificate) -> Result<bool, Error> {
    let Some(value) = extension(certificate, SubjectAltName::OID) else { return Ok(false) };
    let names = SubjectAltName::from_der(value).map_err(bad_encoding)?.0;
    Ok(names.iter().any(|name| matches!(name, GeneralName::DnsName(_) | GeneralName::IpAddress(_))))
}

fn is_unconstrained(authority: &Certificate) -> bool {
    extension(authority, NameConstraints::OID).is_none()
}

fn is_authority(certificate: &Certificate) -> bool {
    extension(certificate, BasicConstraints::OID)
        .is_some_and(|value| BasicConstraints::from_der(value).is_ok_and(|constraints| constraints.ca))
}

fn extension(certificate: &Certificate, id: ObjectIdentifier) -> Option<&[u8]> {
    let found = certificate.tbs_certificate().extensions()?.iter().find(|one| one.extn_id == id)?;
    Some(found.extn_value.as_bytes())
}

fn public_key(certificate: &Certificate) -> Result<SubjectPublicKeyInfoDer<'static>, Error> {
    Ok(certificate.tbs_certificate().subject_public_key_info().to_der().map_err(bad_encoding)?.into())
}

fn parse(der: &CertificateDer<'_>) -> Result<Certificate, Error> {
    Certificate::from_der(der).map_err(bad_encoding)
}

fn bad_encoding(_: der::Error) -> Error {
    CertificateError::BadEncoding.into()
}

fn require(condition: bool, otherwise: CertificateError) -> Result<(), Error> {
    if condition { Ok(()) } else { Err(otherwise.into()) }
}
