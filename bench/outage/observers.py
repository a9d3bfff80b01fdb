"""Who looks on while a cluster suffers: clients that write, each by its own way to the primary, and at each node a watch that asks its
PostgreSQL whether it is a primary, and a client that writes there if it is."""

import abc
import contextlib
import itertools
import logging
import os
import socket
import threading
import time
from dataclasses import dataclass

import psycopg
from clients import conninfo
from network import enter
from poolers import HAPROXY_PORT, PGBOUNCER_PORT, PLACE
from psycopg.conninfo import make_conninfo
from world import PASSWORD

# pauses: after an acknowledgement, and after an error before the client connects again
AFTER_ACK_S, AFTER_ERROR_S = 0.01, 0.02
# an application does not wait for an answer for ever
ANSWER_S = 10
LOOK_S = 0.02
# looks that are further apart do not prove what was between them
SPELL_S = 0.5
# so long a thread may take to end
END_S = 2 * ANSWER_S
INSERT = "INSERT INTO ledger VALUES (%s)"

# it warns of each connection that breaks
logging.getLogger("psycopg").setLevel(logging.ERROR)


class Observer(abc.ABC):
    def __init__(self):
        self.end = threading.Event()
        self.thread = threading.Thread(target=self.run, daemon=True)

    @abc.abstractmethod
    def run(self):
        """Works on its own thread until `end` is set."""


@dataclass
class Failure:
    at: float
    text: str


class Client(Observer):
    """Writes one row after the other. It remembers which were acknowledged, and what failed."""

    def __init__(self, name, settings, namespace, numbers):
        super().__init__()
        self.name, self.settings, self.namespace, self.numbers = name, settings, namespace, numbers
        self.acks, self.failures, self.warnings = [], [], []
        self.connection = self.asked_at = None

    def run(self):
        enter(self.namespace)
        while not self.end.is_set():
            try:
                connection = self.connect()
                while not self.end.is_set():
                    self.write(connection)
                    self.end.wait(AFTER_ACK_S)
            except psycopg.Error as error:
                self.failures.append(Failure(time.monotonic(), str(error).strip()))
                self.end.wait(AFTER_ERROR_S)
            if self.connection:
                self.connection.close()

    def connect(self):
        self.connection = None
        # PgBouncer may take each transaction to another connection, where a prepared statement is unknown
        self.connection = psycopg.connect(self.settings, autocommit=True, prepare_threshold=None)
        self.connection.add_notice_handler(lambda notice: self.warnings.append(notice.message_primary))
        return self.connection

    def write(self, connection):
        number = next(self.numbers)
        self.asked_at = time.monotonic()
        try:
            connection.execute(INSERT, (number,))
        finally:
            self.asked_at = None
        # PostgreSQL warns that it did not wait for standbys: such a commit is not a promise
        if self.warnings:
            self.failures.append(Failure(time.monotonic(), self.warnings[0]))
            self.warnings.clear()
        else:
            self.acks.append((time.monotonic(), number))

    def give_up(self):
        """Closes the connection if the client has waited for an answer for too long."""
        asked_at, connection = self.asked_at, self.connection
        if asked_at and connection and time.monotonic() > asked_at + ANSWER_S:
            with contextlib.suppress(OSError, psycopg.Error), socket.socket(fileno=os.dup(connection.fileno())) as link:
                link.shutdown(socket.SHUT_RDWR)

    def acks_since(self, since):
        return sum(at > since for at, _ in reversed(self.acks))

    def disturbed(self, begun):
        """How often an error followed a success. How many more errors follow depends on how often the client tries."""
        moments = sorted([(at, False) for at, _ in self.acks] + [(failure.at, True) for failure in self.failures])
        return sum(at > begun and is_error and not was_error for (_, was_error), (at, is_error) in itertools.pairwise(moments))

    def longest_pause(self, begun, ended):
        """The longest time without an acknowledgement: its begin and its end."""
        times = [at for at, _ in list(self.acks)]
        before, later = [at for at in times if at <= begun], [at for at in times if at > begun]
        moments = [max(before, default=begun), *later, ended]
        return max(itertools.pairwise(moments), key=lambda pause: pause[1] - pause[0])


@dataclass
class Look:
    asked_at: float
    answered_at: float
    # when this PostgreSQL was started: a new one is a new primary
    started: str


class Watch(Observer):
    """Remembers when a node's PostgreSQL said that it is a primary. It asks on the node itself, whatever the network does."""

    def __init__(self, node):
        super().__init__()
        self.node, self.looks, self.warnings = node, [], []

    def run(self):
        settings = f"host={self.node.home} port={self.node.port} user=postgres dbname=postgres connect_timeout=2"
        while not self.end.is_set():
            with contextlib.suppress(psycopg.Error), psycopg.connect(settings, autocommit=True) as connection:
                connection.add_notice_handler(lambda notice: self.warnings.append(notice.message_primary))
                while not self.end.is_set():
                    self.look(connection)
                    self.end.wait(LOOK_S)
            self.end.wait(LOOK_S)

    def look(self, connection):
        asked_at = time.monotonic()
        is_standby, started = connection.execute("SELECT pg_is_in_recovery(), pg_postmaster_start_time()::text").fetchone()
        if not is_standby and self.confirms(connection):
            self.looks.append(Look(asked_at, time.monotonic(), started))

    def confirms(self, connection):
        """Does this primary count? Here every one does."""
        return True

    def spells(self):
        """The times in which it was certainly a primary: between looks that say so, soon after each other."""
        spells, last = [], None
        for look in list(self.looks):
            goes_on = last and look.started == last.started and look.answered_at < last.answered_at + SPELL_S
            if goes_on:
                spells[-1][1] = look.asked_at
            else:
                spells.append([look.answered_at, look.answered_at])
            last = look
        return spells


class LocalWriter(Watch):
    """A client on the node itself, which no partition keeps from an old primary. Its looks are those with an acknowledged write."""

    def __init__(self, node, numbers):
        super().__init__(node)
        self.numbers, self.acknowledged = numbers, set()

    def confirms(self, connection):
        number = next(self.numbers)
        self.warnings.clear()
        connection.execute(INSERT, (number,))
        if not self.warnings:
            self.acknowledged.add(number)
        return not self.warnings


class Observers:
    """All of them, at work until the end of the block."""

    numbers = itertools.count(1)

    def __init__(self, cluster):
        # the settings of docs/operate/clients.md
        direct = make_conninfo(conninfo(cluster), password=PASSWORD, dbname="postgres")
        through = lambda port: make_conninfo(direct, host="127.0.0.1", port=port, target_session_attrs="any")  # noqa: E731
        ways = {"direct": direct, "PgBouncer": through(PGBOUNCER_PORT), "HAProxy": through(HAPROXY_PORT)}
        self.clients = [Client(name, settings, cluster.network.name(PLACE), self.numbers) for name, settings in ways.items()]
        self.watches = [Watch(node) for node in cluster.nodes]
        self.writers = [LocalWriter(node, self.numbers) for node in cluster.nodes]
        self.everybody = [*self.clients, *self.watches, *self.writers]
        self.ended = threading.Event()
        self.patience = threading.Thread(target=self.end_long_waits, daemon=True)

    def __enter__(self):
        for observer in self.everybody:
            observer.thread.start()
        self.patience.start()
        return self

    def __exit__(self, *_):
        for observer in self.everybody:
            observer.end.set()
        for observer in self.everybody:
            observer.thread.join(END_S)
        self.ended.set()

    def end_long_waits(self):
        while not self.ended.wait(0.5):
            for client in self.clients:
                client.give_up()

    def all_write(self, since, enough):
        """Has each client had so many acknowledgements since then?"""
        return all(client.acks_since(since) >= enough for client in self.clients)

    def new_primary(self, since):
        """When another PostgreSQL than the one before said that it is a primary: on another node, or started anew. None: none has."""
        looks = [(look.answered_at, watch.node, look.started) for watch in self.watches for look in list(watch.looks)]
        before = {(node, started) for at, node, started in looks if at <= since}
        return min((at for at, node, started in looks if at > since and (node, started) not in before), default=None)

    def two_primaries(self, since):
        """For how many seconds two nodes were primaries at the same time."""
        spells = [[spell for spell in watch.spells() if spell[1] > since] for watch in self.watches]
        pairs = [(one, other) for a, b in itertools.combinations(spells, 2) for one in a for other in b]
        return sum(max(0, min(one[1], other[1]) - max(one[0], other[0])) for one, other in pairs)

    def two_writable(self):
        """For how many seconds an old primary acknowledged writes that were sent after a newer one had acknowledged its first."""
        primaries = [list(looks) for writer in self.writers for _, looks in itertools.groupby(writer.looks, lambda look: look.started)]
        primaries.sort(key=lambda looks: looks[0].answered_at)
        return sum(max(0, old[-1].asked_at - new[0].answered_at) for old, new in itertools.combinations(primaries, 2))

    def acknowledged(self):
        """The rows for which any client has an acknowledgement."""
        return {number for client in self.clients for _, number in client.acks}.union(*(writer.acknowledged for writer in self.writers))
