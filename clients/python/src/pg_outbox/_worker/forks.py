"""Gives a forked child the usual reaction to SIGTERM and SIGINT.

A child inherits its parent's handlers of signals, so it would outlive terminate(). It also inherits the pipe that tells
the event loop of a signal, so the worker would stop in its place.
"""

import os
import signal
import threading
from functools import cache
from typing import Any

from .._executor.attempt import current_attempt

_DEFAULTS: dict[int, Any] = {signal.SIGTERM: signal.SIG_DFL, signal.SIGINT: signal.default_int_handler}


class _Forks(threading.local):
    covers_all = False
    mask: set[int] | None = None
    """The signals that this thread had blocked before its fork. It is None for a fork that is left alone."""

    def before(self) -> None:
        """A signal can reach a child before it has run any code, so signals wait until the defaults are back."""
        if self.covers_all or current_attempt.get():
            self.mask = set(signal.pthread_sigmask(signal.SIG_BLOCK, _DEFAULTS))

    def after_in_child(self) -> None:
        if self.mask is not None:
            signal.set_wakeup_fd(-1)
            for number, default in _DEFAULTS.items():
                if callable(signal.getsignal(number)):
                    signal.signal(number, default)
        self.unblock()

    def unblock(self) -> None:
        mask, self.mask = self.mask, None
        if mask is not None:
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)


@cache
def cover_handlers() -> None:
    """The forks of the application's other code stay as they are."""
    if hasattr(os, "register_at_fork"):
        forks = _Forks()
        os.register_at_fork(before=forks.before, after_in_parent=forks.unblock, after_in_child=forks.after_in_child)


def cover_all() -> None:
    """For a command, which has installed the process's handlers of signals itself."""
    _Forks.covers_all = True
