//! Rewrites the responses of the token and device endpoints into the standard form, the only one that `oauth2` parses.
//! Performs no I/O.
//!
//! Only the spelling changes. Tokens and codes pass through untouched, and are checked afterwards.

use http::{StatusCode, header};
use oauth2::HttpResponse;
use oauth2::url::form_urlencoded;
use serde_json::{Map, Value};

use crate::claims::seconds;

type Fields = Map<String, Value>;

const FORM: &[u8] = b"application/x-www-form-urlencoded";
const DURATIONS: [&str; 2] = ["expires_in", "interval"];

/// Returns the standard form of the provider's decision. `None` means that there is none, so a retry may help: the
/// provider is overloaded or failing, or a proxy has answered in its place.
pub(crate) fn standardize(response: &HttpResponse) -> Option<HttpResponse> {
    let mut fields = fields_of(response)?;
    // An empty refresh token must not replace the one that still works.
    fields.retain(|_, value| !value.is_null() && *value != "");

    let status = response.status();
    let status = match fields.get("error").and_then(Value::as_str) {
        // Auth0 sends this one with the status 429.
        Some("slow_down") => StatusCode::BAD_REQUEST,
        _ if status == StatusCode::TOO_MANY_REQUESTS => return None,
        Some(_) if status.is_success() || status.is_client_error() => StatusCode::BAD_REQUEST,
        None if status.is_success() => {
            standardize_success(&mut fields);
            StatusCode::OK
        }
        _ => return None,
    };

    let mut standard = HttpResponse::new(Value::Object(fields).to_string().into_bytes());
    *standard.status_mut() = status;
    Some(standard)
}

fn fields_of(response: &HttpResponse) -> Option<Fields> {
    let content_type = response.headers().get(header::CONTENT_TYPE);
    let is_form = content_type.is_some_and(|name| name.as_bytes().starts_with(FORM));
    let parse_form = || {
        let pairs = form_urlencoded::parse(response.body());
        pairs.map(|(name, value)| (name.into_owned(), Value::from(value))).collect()
    };
    serde_json::from_slice(response.body()).ok().or_else(|| is_form.then(parse_form))
}

fn standardize_success(fields: &mut Fields) {
    for name in DURATIONS {
        match fields.get(name).and_then(seconds) {
            Some(duration) if duration > 0.0 => fields[name] = (duration.ceil() as u64).into(),
            Some(_) => drop(fields.remove(name)),
            // `oauth2` names the field if it is no number.
            None => {}
        }
    }
    // `oauth2` requires an expiry of a device code. Each user of this field has a shorter limit of its own.
    fields.entry("expires_in").or_insert(u64::MAX.into());

    // `oauth2` knows the name from before RFC 8628, but fails if a provider sends both.
    if let Some(url) = fields.remove("verification_url") {
        fields.entry("verification_uri").or_insert(url);
    }

    // A login needs only the ID token, so it doesn't depend on the form of these fields.
    fields.remove("scope");
    fields.insert("token_type".into(), "Bearer".into());
    fields.entry("access_token").or_insert("".into());
}
