//! Revocation lists: reads them, and checks certificates against them.

use std::path::Path;

use rustls::CertificateError;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer};
use x509_parser::parse_x509_crl;

use crate::certificate::{Certificate, strip_leading_zeros, to_hex};
use crate::trust::CertRejection;
use crate::{TlsError, files};

/// The last line of a list in PEM.
const PEM_END: &[u8] = b"-----END X509 CRL-----";

/// Revoked certificates. As in etcd, they are identified only by their serial numbers, regardless of who has signed the
/// list.
#[derive(Debug)]
pub(crate) struct RevokedSerials {
    serials: Vec<Vec<u8>>,
    source: String,
}

impl RevokedSerials {
    /// Reads one or more lists from a file.
    pub(crate) fn read(path: &Path) -> Result<Self, TlsError> {
        let bytes = files::read(path)?;
        // A file with a list in DER is not text.
        let serials = parse_serials(stdx::decode_text(&bytes).as_ref().map_or(&bytes[..], String::as_bytes))
            .map_err(|reason| TlsError::Crl { path: path.to_owned(), reason })?;
        Ok(Self { serials, source: path.display().to_string() })
    }

    /// Rejects a chain if it contains a revoked certificate.
    pub(crate) fn check(
        &self,
        leaf: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
    ) -> Result<(), CertRejection> {
        // As in Go, a certificate that cannot be read fails the handshake: it might be on the list.
        let chain: Result<Vec<_>, _> =
            std::iter::once(leaf).chain(others).map(|der| Certificate::parse(der)).collect();
        let chain = chain.map_err(|reason| CertRejection {
            kind: CertificateError::BadEncoding,
            message: format!("x509: malformed certificate: {reason}"),
        })?;
        let Some(certificate) = chain.iter().find(|one| self.serials.binary_search(&one.serial).is_ok())
        else {
            return Ok(());
        };
        let (serial, source) = (to_hex(&certificate.serial), &self.source);
        Err(CertRejection {
            kind: CertificateError::Revoked,
            message: format!("transport: certificate serial {serial} revoked by {source} ({certificate})"),
        })
    }
}

/// The sorted serial numbers of all lists in a file, each in DER or PEM.
fn parse_serials(mut rest: &[u8]) -> Result<Vec<Vec<u8>>, String> {
    let damaged = || "it cannot be parsed".to_owned();
    let mut lists = Vec::new();
    loop {
        rest = rest.trim_ascii_start();
        if let Some((after, list)) = parse_der_crl(rest) {
            lists.push(list);
            rest = after;
            continue;
        }
        let end = rest.windows(PEM_END.len()).position(|window| window == PEM_END);
        let (text, after) = rest.split_at(end.map_or(rest.len(), |at| at + PEM_END.len()));
        // Text around the lists is a comment. Anything else may be a list that is damaged.
        let text = std::str::from_utf8(text).map_err(|_| damaged())?;
        let before = lists.len();
        for list in
            CertificateRevocationListDer::pem_slice_iter(text.trim_start_matches('\u{feff}').as_bytes())
        {
            let list = list.map_err(|error| error.to_string())?;
            lists.push(parse_der_crl(&list).ok_or_else(damaged)?.1);
        }
        match end {
            None if lists.is_empty() && text.contains("-----BEGIN ") => {
                return Err("it contains none".to_owned());
            }
            None if !lists.is_empty() => break,
            Some(_) if lists.len() > before => rest = after,
            _ => return Err(damaged()),
        }
    }
    let mut serials = lists.concat();
    serials.sort_unstable();
    serials.dedup();
    Ok(serials)
}

/// Reads a list in DER, and returns what follows it, and its serial numbers.
fn parse_der_crl(der: &[u8]) -> Option<(&[u8], Vec<Vec<u8>>)> {
    let (rest, list) = parse_x509_crl(der).ok()?;
    Some((
        rest,
        list.iter_revoked_certificates()
            .map(|entry| strip_leading_zeros(entry.raw_serial()).to_vec())
            .collect(),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A list with one serial number, in DER and in PEM.
    fn make_crl(serial: u64) -> (Vec<u8>, Vec<u8>) {
        let now = time::OffsetDateTime::now_utc();
        let entry = rcgen::RevokedCertParams {
            serial_number: serial.into(),
            revocation_time: now,
            reason_code: None,
            invalidity_date: None,
        };
        let params = rcgen::CertificateRevocationListParams {
            this_update: now,
            next_update: now + time::Duration::DAY,
            crl_number: 1.into(),
            issuing_distribution_point: None,
            revoked_certs: vec![entry],
            key_identifier_method: rcgen::KeyIdMethod::PreSpecified(vec![1]),
        };
        let issuer = rcgen::Issuer::new(
            rcgen::CertificateParams::default(),
            rcgen::KeyPair::generate().expect("a key"),
        );
        let list = params.signed_by(&issuer).expect("signed");
        (list.der().to_vec(), list.pem().expect("encoded").into_bytes())
    }

    #[test]
    fn crl_file_is_read_completely_or_refused() {
        let [(der_1, pem_1), (der_2, pem_2)] = [make_crl(1), make_crl(2)];
        let crlf = String::from_utf8_lossy(&pem_2).replace('\n', "\r\n").into_bytes();
        let (bom, comment) = ("\u{feff}".as_bytes(), &b"0 is a comment\n"[..]);
        let files: [&[&[u8]]; 5] = [
            &[&der_1, &der_2],
            &[&der_1, &pem_2],
            &[&pem_1, &der_2, b"\n"],
            &[bom, &pem_1, bom, &crlf],
            &[comment, &pem_1, comment, &pem_2, comment],
        ];
        for parts in files {
            assert_eq!(parse_serials(&parts.concat()), Ok(vec![vec![1], vec![2]]));
        }
        let cut = |list: &[u8]| list[..list.len() / 2].to_vec();
        for parts in [
            [der_1.clone(), cut(&der_2)],
            [pem_1.clone(), cut(&pem_2)],
            [cut(&der_1), pem_2],
            Default::default(),
        ] {
            assert!(parse_serials(&parts.concat()).is_err());
        }
    }
}
