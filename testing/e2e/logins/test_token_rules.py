"""One table of what the standards make a client refuse, and of the deviations that established libraries tolerate.

Each row has its own provider, which differs from the standards in one way. A real member and the real command line then
log in there. The console shares their code. Sources:

    Core, Discovery   OpenID Connect 1.0 with the second errata; a number after # is a step of that section
    go-oidc           coreos/go-oidc, oidc/{verify,oidc,jwks}.go, on which Kubernetes' authenticator builds
    Kubernetes        k8s.io/apiserver, plugin/pkg/authenticator/token/oidc/oidc.go
    x/oauth2          golang.org/x/oauth2, internal/token.go and deviceauth.go
    openid-client     its core panva/oauth4webapi, src/index.ts
    authlib           authlib/oidc/core/claims.py
    openidconnect-rs  src/verification/mod.rs
    go-autorest       Azure's client, adal/devicetoken.go
    MSAL              AzureAD/microsoft-authentication-library-for-java, issue 140

"Stricter" marks a refusal of something that the named source permits.
"""

import contextlib
import json
import os
import re
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from urllib.parse import urlencode

import pytest
from harness import HANG_SECONDS, Member, until
from issuer import MISSING, Key, login_refusal, start, url64
from scripted_provider import ACCESS_TOKEN, CLIENT, KEY, Reply, Script, ScriptedProvider, as_json, changed, signed
from sign_on import Browser, Refused

ISSUERS_MAX = 32
OK = ""
"""The outcome of a login that succeeds. Any other outcome is a part of the error."""
TRANSIENT = re.compile("not responded yet|not among the issuer's keys|no response within|too many requests")


def password(member: Member, provider: ScriptedProvider) -> str:
    """Sends the token straight to the member, as an application does."""
    text = provider.id_token() + (f" {ACCESS_TOKEN}" if provider.script.userinfo else "")

    def decision() -> list[str]:
        outcome = login_refusal(member, text, provider.name)
        return [] if TRANSIENT.search(outcome) else [outcome]

    return until(decision)[0]


def command(member: Member, provider: ScriptedProvider, *words: str) -> str:
    """Runs a command in the provider's own context, and returns its output if it fails."""
    site = member.site
    log = site.folder / f"{provider.name}.log"
    log.write_text("")
    env = {"FOLKMOOT_CONTEXTS_FILE": f"{provider.name}/contexts.json", "BROWSER": "true"}
    process = site.spawn(site.folkmoot, f"--command-timeout={HANG_SECONDS}s", *words, log=log, env=env)

    if "--flow=browser" in words:
        url = until(lambda: re.search(r"(?m)^ +(http\S+)\n", log.read_text()))[1]
        with contextlib.suppress(Refused):
            Browser("kim").fetch(url)
    status = process.wait(HANG_SECONDS)
    assert "panicked" not in log.read_text()
    return f"status {status}: {log.read_text()}" if status else OK


def device(member: Member, provider: ScriptedProvider) -> str:
    """Runs `folkmoot login` with the device flow."""
    return command(member, provider, "login", f"--endpoints={member.url}", f"--issuer={provider.name}", "--flow=device")


def browser(member: Member, provider: ScriptedProvider) -> str:
    """Runs `folkmoot login` with the authorization code."""
    flags = [f"--endpoints={member.url}", f"--issuer={provider.name}", "--flow=browser", "--redirect-port=0"]
    return command(member, provider, "login", *flags)


def renewal(member: Member, provider: ScriptedProvider) -> str:
    """Logs in before the provider deviates, and renews twice. The second time shows which refresh token was kept."""
    script, provider.script = provider.script, Script(userinfo=provider.script.userinfo)
    assert browser(member, provider) == OK
    provider.script = script

    contexts = member.site.folder / provider.name / "contexts.json"
    for _ in range(2):
        contexts.write_text(re.sub(r'("received_at": *)\d+', r"\g<1>0", contexts.read_text()))
        if outcome := command(member, provider, "whoami"):
            return outcome
    return OK


def logout(member: Member, provider: ScriptedProvider) -> str:
    """Logs in and out, which revokes the refresh token if the provider offers that."""
    outcome = device(member, provider) or command(member, provider, "logout")
    assert outcome or provider.is_revoked == ("revocation_endpoint" not in provider.script.discovery)
    return outcome


@dataclass
class Row:
    """A provider's behaviour, and the outcome of a login there."""

    source: str
    title: str
    flow: Callable[[Member, ScriptedProvider], str]
    expected: str
    script: Script


def row(source: str, title: str, flow: Callable[[Member, ScriptedProvider], str], expected: str, **changes) -> Row:
    return Row(source, title, flow, expected, Script(**changes))


def plus(seconds: float) -> Callable[[int], float]:
    return lambda standard: standard + seconds


def error(code: str, status: int = 400) -> Reply:
    return as_json({"error": code}, status)


def as_form(fields: dict) -> Reply:
    return Reply(urlencode(fields).encode(), content_type="application/x-www-form-urlencoded")


def plain(**changes) -> Callable[[dict], Reply]:
    return lambda claims: as_json(changed(claims, changes))


def as_jwt(key: Key = KEY, **changes) -> Callable[[dict], Reply]:
    def encode(claims: dict) -> Reply:
        return Reply(signed({}, json.dumps(changed(claims, changes)).encode(), key).encode(), 200, "application/jwt")

    return encode


def unsigned(token: str) -> str:
    return token[: token.rindex(".") + 1]


def encrypted(_token: str) -> str:
    return url64(b'{"alg":"RSA-OAEP","enc":"A256GCM"}') + ".a2V5.aXY.dGV4dA.dGFn"


RSA = Key("rsa", "RS256")
EDWARDS = Key("edwards", "EdDSA")
FORGER = Key(KEY.name)
FOUR_KEYS = [Key(f"earlier-{number}") for number in range(4)]
TWO = [CLIENT, "other"]
PROGRAMS = {"audience": "folkmoot"}
TRUSTING = {"trusted-audiences": ["other"]}
# With a file of keys and no client, the member contacts no issuer.
OFFLINE = {"keys-file": "keys.json", "client-id": MISSING, "audience": CLIENT}
GOOGLE = OFFLINE | {"issuer": "https://accounts.google.com"}
NOT_GOOGLE = OFFLINE | {"issuer": "https://login.example.com"}
MFA = {"rules": [{"claims": {"groups": "shop", "acr": "mfa"}, "roles": ["shop"]}]}
BY_EMAIL = {"user-claim": "email"}
MAX_AGE = {"authorization-params": {"max_age": "600"}}
SECRET = {"public-client-secret": "a:b c+%"}
AUTH_METHODS = "token_endpoint_auth_methods_supported"
PENDING = error("authorization_pending")
PROXY_PAGE = Reply(b"<html>", 403, "text/html")
YEAR_2000, YEAR_2100 = 946684800, 4102444800

# fmt: off
TABLE = [
    # The ID token.
    row("Core 3.1.3.7", "a standard token", password, OK),
    row("Core 3.1.3.7 #1", "encrypted", password, "turn off the encryption", token=encrypted),
    row("Core 3.1.3.7 #1", "encrypted", device, "without encryption", token=encrypted),
    row("Core 3.1.3.7 #2", "iss with a final slash", password, "claim iss", claims={"iss": lambda url: url + "/"}),
    row("Core 3.1.3.7 #2", "iss of another", device, "claim=iss", claims={"iss": "https://other.example"}),
    row("go-oidc", "Google omits https", password, OK, settings=GOOGLE, claims={"iss": "accounts.google.com"}),
    row("go-oidc", "another omits it", password, "claim iss", settings=NOT_GOOGLE, claims={"iss": "login.example.com"}),
    row("go-oidc", "another poses as Google", password, "claim iss", claims={"iss": "accounts.google.com"}),
    row("Core 3.1.3.7 #3", "aud as a list", password, OK, claims={"aud": [CLIENT]}),
    row("Core 3.1.3.7 #3", "aud of another", password, "another audience", claims={"aud": "other", "azp": CLIENT}),
    row("Core 3.1.3.7 #3", "aud of another", device, "claim=aud", claims={"aud": "other"}),
    row("Core 3.1.3.7 #3", "an untrusted aud", password, "trusted-audiences", claims={"aud": TWO}),
    row("Core 3.1.3.7 #3", "an untrusted aud", device, "trusted-audiences", claims={"aud": TWO}),
    row("Core 3.1.3.7 #3", "an untrusted aud", password, "trusted-audiences", settings=PROGRAMS, claims={"aud": TWO}),
    row("Core 3.1.3.7 #3", "a trusted aud", browser, OK, settings=TRUSTING, claims={"aud": TWO}),
    row("Core 3.1.3.7 #3", "a third aud", password, "send azp", settings=TRUSTING, claims={"aud": [*TWO, "third"]}),
    row("Core 3.1.3.7 #3", "only the trusted aud", password, "another aud", settings=TRUSTING, claims={"aud": "other"}),
    row("openid-client, authlib", "two aud and our azp, as at Zitadel", device, OK, claims={"aud": TWO, "azp": CLIENT}),
    row("Core 3.1.3.7 #5", "azp of another", password, "another audience", claims={"azp": "other"}),
    row("Core 3.1.3.7 #5", "azp of another", device, "claim=azp", claims={"aud": TWO, "azp": "other"}),
    row("Core 3.1.3.7 #5", "azp of a trusted aud", password, "another audience",
        settings=TRUSTING, claims={"aud": TWO, "azp": "other"}),
    row("authlib", "an empty azp", device, OK, claims={"azp": ""}),
    row("authlib", "an empty azp and two aud", password, "send azp", claims={"aud": TWO, "azp": ""}),
    row("Kubernetes, RFC 7519 4.1.3", "a pod's token with two aud", password, OK,
        settings=PROGRAMS, claims={"aud": ["https://kubernetes.default.svc", "folkmoot"]}),
    row("RFC 7519 4.1.3", "an application's token, with its own azp", password, OK,
        settings=PROGRAMS, claims={"aud": ["folkmoot", "account"], "azp": "job"}),
    row("Core 3.1.3.7 #6", "signed by another key", device, "signature is invalid", key=FORGER, jwk=KEY.jwk()),
    row("Core 3.1.3.7 #7", "RS256", password, OK, key=RSA),
    row("Stricter: Core 3.1.3.7 #8", "HS256", password, "sign with RSA", header={"alg": "HS256"}),
    row("Core 3.1.3.7 #9", "expired just now", password, "expired", claims={"exp": plus(-3600)}),
    row("Core 3.1.3.7 #10", "iat in the future", password, "check the clocks", claims={"iat": plus(600)}),
    row("Core 3.1.3.7 #11", "another nonce", browser, "claim=nonce", claims={"nonce": "other"}),
    row("Core 3.1.3.7 #11", "no nonce", browser, "claim=nonce", claims={"nonce": MISSING}),
    row("Core 3.1.3.7 #12", "the acr of the rule", password, OK, settings=MFA, claims={"acr": "mfa"}),
    row("Core 3.1.3.7 #12", "a weaker acr", password, "no rule", settings=MFA, claims={"acr": "password"}),
    row("Core 3.1.3.7 #13", "within max_age", browser, OK,
        settings=MAX_AGE, claims={"iat": YEAR_2000 + 600, "auth_time": YEAR_2000}),
    row("Core 3.1.3.7 #13", "beyond max_age", browser, "older than", settings=MAX_AGE, claims={"auth_time": YEAR_2000}),
    row("Core 3.1.3.7 #13", "max_age ignored", browser, "remove max_age", settings=MAX_AGE),
    row("Core 2", "no sub", password, "claim sub", claims={"sub": MISSING}),
    row("Core 2", "a sub of 256 bytes", password, "claim sub", claims={"sub": "k" * 256}),
    row("Core 2", "no exp", password, "claim exp", claims={"exp": MISSING}),
    row("Core 2", "no exp", device, "claim=exp", claims={"exp": MISSING}),
    row("go-oidc", "no iat", device, OK, claims={"iat": MISSING}),
    row("go-oidc", "times in quotes", device, OK, claims={"exp": str, "iat": str, "nbf": str(YEAR_2000)}),
    row("go-oidc", "expired, in quotes", password, "expired", claims={"exp": str(YEAR_2000)}),
    row("go-oidc", "a word as exp", password, "claim exp", claims={"exp": "Infinity"}),
    row("go-oidc", "null for optional claims", device, OK, claims={"nbf": None, "azp": None}),
    row("go-oidc", "a clock 30 s ahead", password, OK, claims={"iat": plus(30)}),
    row("Stricter: go-oidc", "a clock 4 minutes ahead", password, "check the clocks", claims={"iat": plus(240)}),
    row("go-oidc", "email_verified in quotes", password, OK,
        settings=BY_EMAIL, claims={"email": "kim@example.com", "email_verified": "true"}),
    row("Stricter: Kubernetes", "no email_verified", password, "email_verified=true",
        settings=BY_EMAIL, claims={"email": "kim@example.com"}),
    row("Kubernetes", "one group as a string", password, OK, claims={"groups": "shop"}),
    row("Stricter: Kubernetes", "groups at another endpoint", password, "was left out",
        claims={"groups": MISSING, "_claim_names": {"groups": "src1"}}),

    # Any JWT, and its keys.
    row("RFC 7519 2", "times with fractions", device, OK, claims={"exp": plus(0.5), "iat": plus(-0.5)}),
    row("RFC 7519 4", "the last of two aud counts", password, "another audience",
        payload=lambda text: (text[:-1] + ', "aud": "other"}').encode()),
    row("RFC 7519 4.1.5", "nbf in the future", password, "not valid yet", claims={"nbf": YEAR_2100}),
    row("RFC 7519 7.2", "claims that are no object", password, "not a signed", payload=lambda _: b"[]"),
    row("RFC 7519 7.2", "padding", password, "not a signed", token=lambda token: token + "=="),
    row("RFC 7519 7.2", "a critical extension", password, "critical", header={"crit": ["a"], "a": 1}),
    row("RFC 7519 7.3", "aud in another case", password, "another audience", claims={"aud": CLIENT.upper()}),
    row("RFC 8725 3.1", "not the key's alg", password, "signature is invalid", key=RSA, jwk={"alg": "PS256"}),
    row("RFC 8725 3.1", "not the key's type", password, "signature is invalid",
        header={"alg": "RS256"}, jwk={"alg": MISSING}),
    row("RFC 8725 3.2", "alg none", password, "algorithm", header={"alg": "none"}, token=unsigned),
    row("RFC 8725 3.2", "RSA of 1024 bits", password, "unusable",
        earlier_keys=[KEY], key=RSA, jwk={"n": url64(b"\xff" * 128)}),
    row("RFC 8725 3.3", "no signature", password, "signature is invalid", token=unsigned),
    row("RFC 8725 3.3", "nested", password, "not a signed",
        header={"cty": "JWT"}, payload=lambda text: signed({}, text.encode()).encode()),
    row("RFC 8725 3.4", "a point off the curve", password, "signature is invalid", jwk={"y": url64(b"\1" * 32)}),
    row("RFC 8725 3.7", "UTF-16", password, "not a signed", payload=lambda text: text.encode("utf-16")),
    row("RFC 8725 3.8", "no iss", password, "claim iss", claims={"iss": MISSING}),
    row("RFC 8725 3.9", "no aud", password, "another audience", claims={"aud": MISSING}),
    row("RFC 8725 3.10", "its own key in the header", password, "signature is invalid",
        key=FORGER, jwk=KEY.jwk(), header={"jwk": FORGER.jwk()}),
    row("RFC 8725 3.11", "a logout's typ", password, "another purpose", header={"typ": "logout+jwt"}),
    row("RFC 8725 3.12", "a logout without typ", password, "another purpose", claims={"events": {}}),
    row("RFC 8725 3.12", "an access token for client-id", password, "set audience",
        header={"typ": "at+jwt"}, claims={"client_id": "other"}),
    row("RFC 8725 3.12", "an access token for audience", password, OK,
        settings=PROGRAMS, header={"typ": "application/at+JWT"}, claims={"aud": "folkmoot"}),
    row("openidconnect-rs", "typ as a media type", password, OK, header={"typ": "application/jose"}),
    row("openid-client", "alg Ed25519", password, OK, key=EDWARDS, header={"alg": "Ed25519"}, jwk={"alg": "Ed25519"}),
    row("openid-client", "a key without alg", password, OK, key=RSA, jwk={"alg": MISSING}),
    row("openid-client", "a key for encryption", password, "unusable", earlier_keys=[RSA], jwk={"use": "enc"}),
    row("openid-client", "no kid, one key of its type", password, OK,
        earlier_keys=FOUR_KEYS, key=RSA, header={"kid": MISSING}),
    row("go-oidc", "no kid, four keys", password, OK, earlier_keys=FOUR_KEYS[1:], header={"kid": MISSING}),
    row("Stricter: go-oidc", "no kid, five keys", password, "send a kid",
        earlier_keys=FOUR_KEYS, header={"kid": MISSING}),
    row("go-oidc", "two keys with one kid", password, OK, earlier_keys=[FORGER]),

    # Discovery.
    row("Discovery 4.3", "names another issuer", device, "another issuer", discovery={"issuer": "https://a.example"}),
    row("Discovery 4.1", "an issuer with a final slash", device, OK,
        settings={"issuer": lambda url: url + "/"}, claims={"iss": lambda url: url + "/"}),
    row("Discovery 3", "no jwks_uri", password, "lacks jwks_uri", discovery={"jwks_uri": MISSING}),
    row("Stricter: go-oidc", "a redirect", password, "status 302",
        discovery={"jwks_uri": lambda url: url.replace("/keys", "/moved")}),
    row("go-oidc", "an empty endpoint", logout, OK, discovery={"revocation_endpoint": ""}),
    row("Discovery 3, x/oauth2", "a secret only in the header", logout, OK,
        settings=SECRET, discovery={AUTH_METHODS: ["client_secret_basic"]}),
    row("Discovery 3", "a secret in either place", logout, OK,
        settings=SECRET, discovery={AUTH_METHODS: ["client_secret_basic", "client_secret_post"]}),
    row("Discovery 3", "no secret to put there", logout, OK, discovery={AUTH_METHODS: ["client_secret_basic"]}),

    # The browser's return, and the response with tokens.
    row("Core 3.1.2.6", "a refusal", browser, "access_denied", callback={"error": "access_denied", "code": MISSING}),
    row("openid-client", "iss of another", browser, "another issuer", callback={"iss": "https://other.example"}),
    row("x/oauth2", "no iss", browser, OK, callback={"iss": MISSING}),
    row("Core 3.1.3.3", "no ID token", browser, "allow the scope openid", response={"id_token": MISSING}),
    row("Core 3.1.3.3", "unknown fields", browser, OK, response={"token_type": "bEARER", "extra": [1]}),
    row("x/oauth2, openid-client", "expires_in in quotes", browser, OK, response={"expires_in": "3600"}),
    row("openid-client", "expires_in with a fraction", device, OK, response={"expires_in": 3599.5}),
    row("x/oauth2, openid-client", "a word as expires_in", device, "field=expires_in", response={"expires_in": "soon"}),
    row("x/oauth2", "no token_type", device, OK, response={"token_type": MISSING}),
    row("x/oauth2", "scope as a list, as at Twitch", device, OK, response={"scope": ["openid"]}),
    row("x/oauth2", "a form", device, OK, encode=as_form),
    row("x/oauth2", "status 201", device, OK, encode=lambda fields: as_json(fields, 201)),
    row("x/oauth2", "an error with status 200", browser, "invalid_grant", polls=[error("invalid_grant", 200)]),
    row("openid-client", "a byte order mark", device, OK,
        encode=lambda fields: Reply(json.dumps(fields).encode("utf-8-sig"))),
    row("openid-client", "a proxy's page", browser, "status 403", polls=[PROXY_PAGE]),
    row("MSAL", "no access token, as at Azure AD B2C", browser, OK, response={"access_token": MISSING}),
    row("Core 5.3.1", "no access token for userinfo", device, "remove userinfo",
        response={"access_token": MISSING}, userinfo=plain()),

    # The device flow.
    row("openid-client", "expires_in in quotes", device, OK, device={"expires_in": "600"}),
    row("go-autorest", "interval in quotes", device, OK, device={"interval": "2"}, polls=[PENDING], pause_seconds=2),
    row("x/oauth2", "no expires_in", device, OK, device={"expires_in": MISSING}, polls=[PENDING]),
    row("x/oauth2", "a negative interval", device, OK, device={"interval": -1}),
    row("x/oauth2", "verification_url", device, OK,
        device={"verification_uri": MISSING, "verification_url": "https://login.example.com"}),
    row("x/oauth2", "both spellings", device, OK, device={"verification_url": "https://login.example.com"}),
    row("x/oauth2", "an empty verification_uri_complete", device, OK, device={"verification_uri_complete": ""}),
    row("x/oauth2", "pending with status 200", device, OK, polls=[error("authorization_pending", 200)]),
    row("x/oauth2", "pending with status 403, as at Auth0", device, OK, polls=[error("authorization_pending", 403)]),
    row("RFC 8628 3.2", "no device_code", device, "missing or invalid field", device={"device_code": MISSING}),
    row("RFC 8628 3.2", "a script as the page", device, "verification_uri", device={"verification_uri": "javascript:"}),
    row("RFC 8628 3.2", "the code expires", device, "expired_token", device={"expires_in": 1}, polls=9 * [PENDING]),
    row("RFC 8628 3.5", "denied", device, "access_denied", polls=[error("access_denied")]),
    row("RFC 8628 3.5", "any other error", device, "invalid_client", polls=[error("invalid_client", 401)]),
    row("RFC 8628 3.5", "an outage", device, OK, polls=[Reply(b"", 503)], pause_seconds=2),

    # Renewal.
    row("Core 12.2", "the first nonce again", renewal, OK),
    row("Core 12.2", "no nonce", renewal, OK, claims={"nonce": MISSING}),
    row("Core 12.2", "another sub", renewal, "another person", claims={"sub": "eve"}),
    row("Core 12.2", "another iss", renewal, "claim=iss", claims={"iss": "https://other.example"}),
    row("Core 12.2", "another aud", renewal, "claim=aud", claims={"aud": "other"}),
    row("Core 12.2", "a new, untrusted aud", renewal, "send azp", claims={"aud": TWO}),
    row("Core 12.2", "no ID token", renewal, "no ID token", response={"id_token": MISSING}),
    row("x/oauth2", "no new refresh token", renewal, OK, response={"refresh_token": MISSING}),
    row("x/oauth2", "an empty refresh token", renewal, OK, response={"refresh_token": ""}),
    row("x/oauth2", "expires_in in quotes", renewal, OK, response={"expires_in": "3600"}),
    row("x/oauth2", "expires_in 0 is no expiry", renewal, OK, response={"expires_in": 0}, userinfo=plain()),
    row("x/oauth2", "a refusal with status 200", renewal, "login has ended", polls=[error("invalid_grant", 200)]),

    # Userinfo.
    row("Core 5.3.2", "another sub", password, "claim sub", userinfo=plain(sub="eve")),
    row("Core 5.3.2", "no sub", password, "claim sub", userinfo=plain(sub=MISSING)),
    row("Core 5.3.2", "null in the ID token", password, OK, claims={"groups": None}, userinfo=plain()),
    row("Core 5.3.2, go-oidc", "signed", device, OK, userinfo=as_jwt()),
    row("openid-client", "signed without iss and aud", password, OK, userinfo=as_jwt(iss=MISSING, aud=MISSING)),
    row("Core 5.3.2", "signed by another key", password, "send plain JSON", userinfo=as_jwt(FORGER)),
    row("Core 5.3.2", "signed for another aud", password, "send plain JSON", userinfo=as_jwt(aud="other")),
    row("Core 5.3.2", "signed with another iss", password, "send plain JSON", userinfo=as_jwt(iss="other")),
    row("Core 5.3.2", "signed for another sub", password, "claim sub", userinfo=as_jwt(sub="eve")),
    row("Core 3.1.3.8", "another at_hash", password, "at_hash", claims={"at_hash": "other"}, userinfo=plain()),
    row("Stricter: Core 3.1.3.8", "no at_hash", password, "remove userinfo",
        claims={"at_hash": MISSING}, userinfo=plain()),
]

# The standard prescribes these pauses.
SLOW_ROWS = [
    row("RFC 8628 3.2", "no interval", device, OK, device={"interval": MISSING}, polls=[PENDING], pause_seconds=5),
    row("RFC 8628 3.5", "slow_down", device, OK, polls=[error("slow_down"), PENDING], pause_seconds=6),
    row("x/oauth2", "slow_down with status 429, as at Auth0", device, OK,
        polls=[error("slow_down", 429)], pause_seconds=6),
    row("RFC 8628 3.5", "an outage keeps a long interval", device, OK,
        device={"interval": 11}, polls=[Reply(b"", 503)], pause_seconds=11),
]
# fmt: on

BATCHES = [TABLE[first : first + ISSUERS_MAX] for first in range(0, len(TABLE), ISSUERS_MAX)]


@pytest.mark.parametrize("rows", [*BATCHES, pytest.param(SLOW_ROWS, marks=pytest.mark.nightly)])
def test_each_provider_gets_the_outcome_of_its_row(site, rows):
    # No provider has TLS, and each command would spend most of its time on the system's authorities.
    site.env["SSL_CERT_FILE"] = os.devnull
    (site.folder / "keys.json").write_text(json.dumps({"keys": [KEY.jwk()]}))
    providers = [ScriptedProvider(site, f"row{number}", each.script) for number, each in enumerate(rows)]
    [member] = start(site, *[provider.settings for provider in providers])

    with ThreadPoolExecutor(len(rows)) as pool:
        outcomes = list(pool.map(lambda each, provider: each.flow(member, provider), rows, providers))

    failures = [
        f"{each.source}: {each.title} ({each.flow.__name__}): expected={each.expected!r} found={outcome!r}"
        for each, outcome in zip(rows, outcomes, strict=True)
        if each.expected not in outcome or (each.expected == OK and outcome != OK)
    ]
    assert not failures, "\n".join(failures)
