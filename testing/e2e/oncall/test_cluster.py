"""The cluster's own problems, in the command, the console and the metric."""

from browser import console
from harness import start_all, until
from incidents import Store
from test_metric import problems as series


def starts(found):
    return {(problem["kind"], problem["subject"]["name"]): problem["since_ms"] for problem in found}


def test_one_member_shows_a_lost_quorum_and_a_dead_member_keeps_its_start_through_restarts(site):
    first, second, dead = start_all(site.cluster())
    assert "no problems" in first.run("problems")

    dead.kill()
    second.kill()
    down = ("member-down", dead.name)
    until(lambda: series(first) == {("no-quorum", ""): 1, ("member-down", ""): 2})
    assert Store(first).kinds() == {("no-quorum", ""), down, ("member-down", second.name), ("unchecked", "")}
    before = starts(Store(first).problems())
    assert starts(console(first.url, "problems/list", prefix="")["problems"]) == before

    second.start()
    until(lambda: Store(second).kinds() == {down})
    first.stop()
    first.start()
    until(lambda: starts(Store(first).problems()) == {down: before[down]})
    assert dead.name in first.run("problems", fails=True)

    dead.start()
    until(lambda: not Store(first).problems())


def test_a_login_without_a_quorum_is_a_problem(site):
    first, second = start_all(site.cluster(2))
    first.run("user", "add", "root:secret")
    first.run("auth", "enable")
    assert "unchecked" not in first.run("problems", "--user=root:wrong", fails=True)

    second.kill()

    assert "unchecked" in site.run("--endpoints", first.endpoint, "--user=root:secret", "problems", fails=True)
