//! Checks the TLS files, and the clocks on which certificates and tokens depend.

use folkmoot_proto::etcdserverpb::TlsStatus;

use super::{Advice, Check, Cluster, FirstStep};
use crate::text;

/// Largest difference between the clocks of two members. Their statuses are taken up to a few seconds apart.
const CLOCK_DIFFERENCE_MAX_MS: u64 = 60_000;

const RENEW_CERTIFICATE: &str = "replace its files";
const RENEW_AUTHORITY: &str = "renew it, or take it out of the file if no certificate depends on it";

pub(super) fn check(cluster: &Cluster) -> Vec<Advice> {
    let mut all = Vec::from_iter(clocks(cluster));
    for (member, diagnostics) in cluster.diagnostics() {
        let label = member.label();
        for tls in &diagnostics.tls {
            let mut found = Vec::from_iter(unusable(&label, tls));
            if let Some(certificate) = &tls.certificate {
                let name = format!("the {} certificate of {label}", tls.purpose);
                found.extend(expiring(cluster, &name, certificate.time_seconds, RENEW_CERTIFICATE));
            }
            if let Some(authority) = &tls.authority {
                let name = format!("the {} authority {:?} of {label}", tls.purpose, authority.subject);
                found.extend(expiring(cluster, &name, authority.time_seconds, RENEW_AUTHORITY));
            }
            all.extend(found.into_iter().map(|advice| advice.about(member)));
        }
    }

    match &cluster.own_authority {
        Ok(None) => {}
        Ok(Some(authority)) => {
            let name = format!("the authority {:?} in --cacert", authority.subject);
            all.extend(expiring(cluster, &name, authority.time_seconds, RENEW_AUTHORITY));
        }
        Err(reason) => {
            let problem = format!("the authorities in --cacert were not checked: {reason}");
            all.push(Advice::new(Check::Unchecked, problem, FirstStep::Inspect));
        }
    }
    all
}

/// Reports a certificate that has expired, or expires within the warning time. `time_seconds` is its expiry.
fn expiring(cluster: &Cluster, name: &str, time_seconds: i64, action: &str) -> Option<Advice> {
    // The clock that is furthest ahead refuses the certificate first.
    let clocks = cluster.diagnostics().map(|(_, diagnostics)| diagnostics.time_ms);
    let now_ms = clocks.fold(jiff::Timestamp::now().as_millisecond(), i64::max);

    let expiry_ms = time_seconds.saturating_mul(1000);
    // The conversion fails if the remaining time is negative.
    let verb = match u128::try_from(expiry_ms.saturating_sub(now_ms)) {
        Ok(left_ms) if left_ms >= cluster.expiry_warning.as_millis() => return None,
        Ok(_) => "expires",
        Err(_) => "expired",
    };

    let time = text::time(expiry_ms);
    let problem = format!("{name} {verb} at {time}, and new connections fail from then on: {action}");
    Some(Advice::new(Check::Expiry, problem, FirstStep::Inspect).with_item(name))
}

/// Reports TLS files that a member cannot load, or a certificate that its own CA file or revocation list rejects.
fn unusable(label: &str, tls: &TlsStatus) -> Option<Advice> {
    let purpose = &tls.purpose;
    let problem = if tls.unusable {
        format!(
            "the {purpose} TLS files of {label} have changed and cannot be loaded, so it cannot start again: \
             repair them; its log has the reason"
        )
    } else if tls.untrusted {
        format!(
            "the {purpose} certificate of {label} fails against its own CA file or revocation list, so members with \
             the same files refuse its next connection: replace it before a member restarts"
        )
    } else {
        return None;
    };
    Some(Advice::new(Check::TlsFiles, problem, FirstStep::Inspect).with_item(purpose))
}

/// Reports the two members whose clocks are furthest apart, if they differ too much.
fn clocks(cluster: &Cluster) -> Option<Advice> {
    let (behind, earliest) = cluster.diagnostics().min_by_key(|(_, diagnostics)| diagnostics.time_ms)?;
    let (ahead, latest) = cluster.diagnostics().max_by_key(|(_, diagnostics)| diagnostics.time_ms)?;
    let difference_ms = latest.time_ms.abs_diff(earliest.time_ms);
    if difference_ms <= CLOCK_DIFFERENCE_MAX_MS {
        return None;
    }

    let problem = format!(
        "the clock of {} is {} s ahead of that of {}, which affects tokens, certificates and backups: \
         synchronise them",
        ahead.label(),
        difference_ms / 1000,
        behind.label()
    );
    Some(Advice::new(Check::Clocks, problem, FirstStep::Inspect))
}
