"""The files of docs/guides/providers.md let the right people in, and keep near misses out, at mock providers."""

import pytest
from issuer import ROOT_LOGIN, log_in, login_refusal
from providers import Entra, GitHub, Google, Okta
from sign_on import ISSUER_NAME, REDIRECT_PORT, Cluster, Console, Refused, Terminal, example

KIM = "kim@example.com"
SAM = "sam@example.com"
COOKIE_BYTES_MAX = 4096

STAFF = {
    Entra: {
        "kim": {"preferred_username": KIM, "email": KIM, "roles": ["platform"], "acct": 0},
        # A person with over 200 groups has a reference in their place.
        "sam": {"preferred_username": SAM, "roles": ["shop"], "acct": 0, "_claim_names": {"groups": "src1"}},
    },
    Google: {
        "kim": {"email": KIM, "hd": "example.com"},
        "sam": {"email": SAM, "hd": "example.com"},
    },
    Okta: {
        "kim": {"preferred_username": KIM, "groups": ["folkmoot-platform"]},
        "sam": {"preferred_username": SAM, "groups": ["folkmoot-shop", "folkmoot-shop-platform"]},
    },
}
NEAR_MISSES = {
    Entra: {
        "guest": {"preferred_username": "eve@partner.example", "roles": ["platform", "shop"], "acct": 1},
        "guest without the optional claim": {"preferred_username": "eve@partner.example", "roles": ["platform"]},
        "new owner of an address": {"preferred_username": KIM, "email": KIM, "acct": 0},
    },
    Google: {
        "personal account of kim": {"email": KIM},
        "personal account of sam": {"email": SAM},
        "other domain": {"email": "kim@example.com.evil.example", "hd": "example.com.evil.example"},
        "colleague": {"email": "joakim@example.com", "hd": "example.com"},
    },
    Okta: {
        "similar groups": {"preferred_username": "eve", "groups": ["folkmoot-platform-guests", "folkmoot-shoppers"]},
        "no groups": {"preferred_username": KIM},
    },
}


def set_up(site, kind):
    provider = kind(site, STAFF[kind] | NEAR_MISSES[kind])
    cluster = Cluster(site, example(kind.heading), provider.origin)
    provider.redirect_uris = cluster.localize(example("Before you start", "text")).split()
    return provider, cluster


@pytest.mark.parametrize("kind", STAFF)
def test_staff_get_their_roles_and_near_misses_are_refused(site, kind):
    _, cluster = set_up(site, kind)

    assert Terminal(cluster, "kim").identity() == (f"staff:{KIM}", ["root"])
    has_device_flow = kind is not Google
    assert Terminal(cluster, "sam", has_browser=not has_device_flow).identity() == (f"staff:{SAM}", ["shop"])

    for person in NEAR_MISSES[kind]:
        with pytest.raises(Refused, match="no rule"):
            Console(cluster, person)


@pytest.mark.parametrize("kind", STAFF)
def test_the_command_line_and_the_console_renew_a_login_repeatedly(site, kind):
    provider, cluster = set_up(site, kind)
    console = Console(cluster, "kim")
    terminal = Terminal(cluster, "sam")

    # The second round shows that the first has kept the right refresh tokens.
    for _ in range(2):
        console.expire()
        console.renew()
        assert console.call("access/session")["user"] == f"staff:{KIM}"

        terminal.expire()
        assert terminal.identity() == (f"staff:{SAM}", ["shop"])

    assert provider.renewals == 4
    assert all(len(cookie.name + cookie.value) <= COOKIE_BYTES_MAX for cookie in console.browser.cookies)
    terminal.run("logout")


def test_an_older_cookie_renews_nothing_after_a_logout(site):
    _, cluster = set_up(site, Okta)
    console = Console(cluster, "kim")
    console.expire()
    older_cookies = list(console.browser.cookies)
    for _ in range(2):
        console.renew()
        console.expire()

    console.call("logout", key=console.key)

    for cookie in older_cookies:
        console.browser.cookies.set_cookie(cookie)
    with pytest.raises(Refused, match="invalid_grant"):
        console.renew()


def test_another_entra_tenant_is_refused_although_it_has_the_same_keys(site):
    entra, cluster = set_up(site, Entra)
    claims = STAFF[Entra]["kim"] | {"sub": "kim"}
    log_in(cluster.member, entra.sign(claims), ISSUER_NAME)

    foreign = entra.sign(claims | {"iss": f"{entra.origin}/another-tenant/v2.0"})
    assert "claim iss" in login_refusal(cluster.member, foreign, ISSUER_NAME)


def test_a_login_at_google_over_ssh_names_the_flow_that_works(site):
    _, cluster = set_up(site, Google)

    with pytest.raises(Refused, match="--flow browser"):
        Terminal(cluster, "kim", has_browser=False)


def test_only_a_push_to_main_in_the_same_repository_logs_in_from_github(site):
    github = GitHub(site)
    member = Cluster(site, example(GitHub.heading), github.origin).member
    member.run(ROOT_LOGIN, "role", "add", "publisher")

    for repository in "acme/shop", "acme/shop-renamed":
        login = log_in(member, github.job_token(repository=repository), "github")
        assert member.call("folkmoot/logins/whoami", login)["roles"] == ["publisher"]

    near_misses = {
        "fork": {"repository": "eve/shop", "repository_id": "5", "repository_owner_id": "6"},
        "pull request from a fork": {"event_name": "pull_request_target"},
        "new repository with the former name": {"repository_id": "1234567890"},
        "transferred repository": {"repository": "eve/shop", "repository_owner_id": "6"},
        "other branch": {"ref": "refs/heads/main-2"},
        "tag": {"ref": "refs/tags/main"},
    }
    for name, claims in near_misses.items():
        assert "no rule" in login_refusal(member, github.job_token(**claims), "github"), name
    assert "audience" in login_refusal(member, github.job_token(aud="https://github.com/acme"), "github")


def test_the_guides_agree_with_each_other_and_with_the_default_port(site):
    assert example("Set it up", page="single-sign-on.md") == example("Keycloak")
    assert str(REDIRECT_PORT) in site.run("login", "--help")
