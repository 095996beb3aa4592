"""Runs the example: tellers and the store are killed, and the sum of the accounts never changes."""

from __future__ import annotations

from stage import Program, Stage, node, python

BANK = "example/bank/"
ACCOUNTS = 5
BALANCE = 200
COMMANDS = {"python": python("transfer/teller.py"), "node": node("transfer/teller.mjs")}
PROGRESS = r"^\d+ transfers"


def play(stage: Stage) -> None:
    """Open the accounts, kill each teller and the store, and check every revision."""
    opening = stage.client.txn()
    for number in range(ACCOUNTS):
        opening.put(f"{BANK}{number}", str(BALANCE))
    first_revision = opening.commit().header.revision

    def start(name: str) -> Program:
        return stage.start(name, [*COMMANDS[name.split()[0]], stage.endpoints])

    tellers = [start(f"{language} {number}") for language in COMMANDS for number in (1, 2)]
    for at, teller in enumerate(tellers):
        teller.expect(PROGRESS)
        teller.kill()
        tellers[at] = start(teller.name)
    for teller in tellers:
        teller.expect(PROGRESS)

    if stage.owns_store:
        with stage.store_away():
            for teller in tellers:
                teller.skip()
    for teller in tellers:
        teller.expect(PROGRESS)
        teller.kill()

    balances: dict[bytes, int] = {}
    history = stage.history(BANK, first_revision)
    for batch in history:
        balances |= {event.kv.key: int(event.kv.value) for event in batch}
        assert sum(balances.values()) == ACCOUNTS * BALANCE, f"the sum changed: {batch}"
        assert min(balances.values()) >= 0, f"an account is overdrawn: {batch}"
    assert len(history) > 30 * len(tellers), "the history lacks confirmed transfers"
    stage.say(f"{len(history) - 1} transfers; the sum was {ACCOUNTS * BALANCE} after each")
