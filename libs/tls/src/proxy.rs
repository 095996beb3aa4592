//! The proxies of outbound HTTP requests: `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY`.

use std::io;

use reqwest::{NoProxy, Proxy, Url};

/// These addresses mean another machine at a proxy. Clouds serve credentials on the last two networks, so a member
/// would receive those of the proxy.
const NEVER_PROXIED: &str = "localhost,127.0.0.0/8,::1,169.254.0.0/16,fd00:ec2::/32";

fn variable_in_either_case(name: &str) -> Option<String> {
    let variable = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty());
    let value = variable(name).or_else(|| variable(&name.to_lowercase()))?;
    Some(value.to_string_lossy().into_owned())
}

/// Returns the configured proxies. reqwest can read the same variables, but ignores an invalid one.
pub fn proxies() -> io::Result<Vec<Proxy>> {
    // Programs in Go accept `*.example.com` for `.example.com`.
    let exceptions = variable_in_either_case("NO_PROXY").unwrap_or_default().replace("*.", ".");
    let exceptions = NoProxy::from_string(&format!("{NEVER_PROXIED},{exceptions}"));

    let https = proxy_from("HTTPS_PROXY", Proxy::https)?;
    let http = proxy_from("HTTP_PROXY", Proxy::http)?;
    Ok(https.into_iter().chain(http).map(|proxy| proxy.no_proxy(exceptions.clone())).collect())
}

/// Returns the proxy in the variable `name`, if that is set.
fn proxy_from(name: &str, create: fn(Url) -> reqwest::Result<Proxy>) -> io::Result<Option<Proxy>> {
    let Some(text) = variable_in_either_case(name) else { return Ok(None) };
    match proxy_url(&text).map(create) {
        Some(Ok(proxy)) => Ok(Some(proxy)),
        // The value may contain a password.
        _ => Err(io::Error::other(format!("{name} must be a URL such as http://HOST:PORT"))),
    }
}

/// Parses the URL of a proxy, whose scheme defaults to `http`. Returns `None` for a path, or a scheme other than
/// HTTP(S).
fn proxy_url(text: &str) -> Option<Url> {
    let default_scheme = if text.contains("://") { "" } else { "http://" };
    let url = Url::parse(&format!("{default_scheme}{text}")).ok()?;
    // reqwest parses the URL again, by stricter rules, and connects directly if that fails.
    let uri: http::Uri = url.as_str().parse().ok()?;
    (matches!(url.scheme(), "http" | "https") && uri.path() == "/").then_some(url)
}
