"""A service with a typed configuration. It records each verdict of its validator, and its value after SIGUSR2."""

import os
import signal

from folkmoot.sync import Client

LIFE = os.environ["LIFE"]


def record(event, value):
    with open(os.environ["JOURNAL"], "a") as journal:
        journal.write(f"{LIFE} {event} {value}\n")


def validate(_old, new):
    victims = new["value"].split("-")[-1]
    is_valid = LIFE[0] not in victims
    record("serving" if is_valid else "refused", new["value"])
    return is_valid


signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR2])
config = Client().config(os.environ["NAMESPACE"])
settings = config.typed(lambda tree: tree, validate=validate, cache_dir=os.environ.get("CACHE"))
while signal.sigwait([signal.SIGUSR2]):
    record("current", settings.current["value"])
