"""Uses everything that `folkmoot service add shop` permits, and leaves a key for each use."""

import signal

import folkmoot.sync

lifecycle = folkmoot.sync.Lifecycle("shop", config=dict, host="127.0.0.1", port=1)


def done(use: str, value: str | bytes = "") -> None:
    lifecycle.client.put(f"apps/shop/done/{use}", value)


@lifecycle.every("apps/shop/report", "1s")
def report(_tick: object) -> None:
    done("job", lifecycle.config["db"])


@lifecycle.lead("apps/shop/leader")
def lead(leadership: folkmoot.sync.Leadership) -> None:
    with lifecycle.client.lock("apps/shop/import"):
        [billing] = lifecycle.client.registry().resolve("billing")
        lifecycle.client.enqueue("apps/shop/mail", billing.addr)
    leadership.lost()


@lifecycle.consume("apps/shop/mail")
def send(message: folkmoot.sync.Message) -> None:
    done("queue", message.value)


lifecycle.load()
lifecycle.start()
signal.pause()
