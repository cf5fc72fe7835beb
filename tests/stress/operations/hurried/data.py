"""Which host must own a project's data, from Docker's reports, the users' commands, and who has replied.

Where tulle may choose, as after first starts on both sides of a partition, ownership is *open*. The next
copy that is in use while its host reaches all rivals closes it, and all later uses must agree.
"""

from stress.operations.containers import Container
from stress.operations.hurried.cluster import HurriedCluster
from stress.operations.hurried.workloads import OLD_ROW, Store


class Data:
    """One store of one project. All sets are of hosts, except for ``rows``."""

    def __init__(self, cluster: HurriedCluster, project: str, store: Store) -> None:
        self._cluster, self.project, self.store = cluster, project, store
        self.owner = ""
        """Empty while it is open."""
        self.informed: set[str] = set()
        """Those that could have heard of the owner."""
        self.rows: set[str] = set()
        """What the owner has acknowledged."""
        self.is_unclaimed = False
        """The owner has files, but has not run the service on a tulle network."""
        self.disputed: set[str] = set()
        """Both have files, and only a user can say which are right."""
        self.outdated: set[str] = set()
        """Their copies have run and lost, as they know."""
        self.has_changed = False
        """Since the last contacts, a copy was deleted, or has started beside another."""
        self._is_moved = False  # a command has chosen the owner, so a first start does not compete with it
        self._previous_owner = ""  # until another host starts a copy
        self._is_in_doubt = False  # a claim may be left, as of a removed host, that the model cannot follow
        self._with_place: set[str] = set()  # they have the volume, or a container if there is no volume
        self._holders: set[str] = set()  # they have run a writer, and still have its data
        self._restored: set[str] = set()  # they have files that no writer has used on a tulle network
        self._lingering: set[str] = set()  # Compose may create a container before the daemon misses the last
        self._may_be_outdated: set[str] = set()
        self._overruled: dict[str, set[str]] = {}  # owners that a command has replaced, and who knows that
        self._news: list[set[str]] = []  # who knows of each change that has not reached all hosts

    def __str__(self) -> str:
        return f"the data of {self.store.writers[0]} of {self.project}"

    # -- what has happened -----------------------------------------------------------------------------------

    def observe(self, containers: list[Container], volumes: set[tuple[str, str]]) -> None:
        """``containers`` are the writers'. ``volumes`` are all named volumes, each after its host."""
        places = {container.host for container in containers}
        if self.store.volume:
            places = {host for host, name in volumes if name == f"{self.project}_{self.store.volume}"}
        places |= self._with_place & {self._cluster.removed}
        for host in self._with_place - places:
            self._note_deletion(host)
        self._with_place = places
        for host in {container.host for container in containers if container.pid}:
            self._note_run(host)

    def _note_run(self, host: str) -> None:
        if host not in self._holders:
            self.has_changed |= bool(self._holders | self._restored)
            self._previous_owner = host if host == self._previous_owner else ""
            self._holders.add(host)
        if host == self.owner:
            self.is_unclaimed = False
            self._restored.discard(host)
        elif (
            self.owner
            and not self._is_moved
            and host in self._rivals - self.informed - self._cluster.returned
        ):
            self._give_to("")
        if len(self._holders | self._restored) > 1 or self._is_in_doubt or self.owner:
            self._may_be_outdated |= self._holders - {self.owner}

    def _note_deletion(self, host: str) -> None:
        self.has_changed = True
        news = self._announce(host)
        if host == self.owner:
            self._is_in_doubt |= host not in self._holders | self._restored  # its claim awaits the data
            self._give_to("")
            self._previous_owner = host
        elif host in self.disputed:
            (other,) = self.disputed - {host}
            self._give_to(other, news)
            self.is_unclaimed, self.rows = True, {OLD_ROW}
        self.outdated.discard(host)
        self._restored.discard(host)
        self._overruled.pop(host, None)
        if host in self._holders and not self.store.volume:
            self._lingering.add(host)
        self._holders.discard(host)

    def note_restore(self, *hosts: str) -> None:
        self._restored, self.has_changed = set(hosts), True
        if len(hosts) == 1:
            self._give_to(hosts[0], self._announce(hosts[0]))
            self.is_unclaimed, self.rows = True, {OLD_ROW}
        else:
            self._give_to("", self._announce(hosts[0]))
            self.disputed = set(hosts)

    def note_claim(self, host: str) -> None:
        news = self._announce(host)
        if self.owner in self._holders - {host}:
            self._overruled[self.owner] = news
        rows = {OLD_ROW} if host in self._restored else set()
        self._may_be_outdated |= self._holders
        self._give_to(host, news)
        self._is_moved, self.rows, self.has_changed = True, rows, True

    def note_removal(self, host: str, is_elsewhere: bool) -> None:
        """``is_elsewhere``: the project certainly has a container on another host, so the data is lost."""
        self._is_in_doubt |= host in self._holders | self._restored | self._lingering | {self.owner}
        if host in self.disputed or (self.owner == host and (self.is_unclaimed or not is_elsewhere)):
            self._give_to("")

    def note_contacts(self) -> None:
        """Connected hosts have had time to tell each other."""
        cluster, self.has_changed = self._cluster, False
        for host in self._lingering - self._with_place - cluster.without_daemon:
            self._lingering.remove(host)
            self._may_be_outdated.discard(host)
            self._announce(host)
        for news in self._news:
            news.update(*map(cluster.connected_to, list(news)))
        self._news = [news for news in self._news if not news >= cluster.engines.keys()]
        self.outdated |= {host for host, news in self._overruled.items() if host in news}
        self._overruled = {host: news for host, news in self._overruled.items() if host not in news}
        if self.owner and not self.is_unclaimed:
            self.outdated |= (self._rivals & self.informed) - {self.owner, cluster.removed}
            self._is_in_doubt &= bool(cluster.removed or cluster.returned or self._news)

    def _announce(self, *hosts: str) -> set[str]:
        self._news.append(set(hosts))
        return self._news[-1]

    def _give_to(self, owner: str, informed: set[str] | None = None) -> None:
        self.owner, self.informed, self.rows, self.disputed = owner, informed or set(), set(), set()
        self.is_unclaimed, self._is_moved, self._previous_owner = False, False, ""
        self.outdated.discard(owner)
        self._may_be_outdated.discard(owner)
        self._overruled.pop(owner, None)

    @property
    def _rivals(self) -> set[str]:
        """The hosts whose copy may be the owner's."""
        return self._holders - self.outdated - self._overruled.keys() - {self._cluster.ephemeral}

    # -- what may happen -------------------------------------------------------------------------------------

    def is_up_to_date(self, host: str) -> bool:
        return all(host in news for news in self._news)

    @property
    def is_new(self) -> bool:
        """Whether no host has any of it, and all know that."""
        has_past = self._holders or self._restored or self._may_be_outdated or self._is_in_doubt
        return not (self.owner or has_past) and all(map(self.is_up_to_date, self._cluster.present))

    def has_copy_on(self, host: str) -> bool:
        return host in self._holders | self._restored

    @property
    def has_no_volume(self) -> bool:
        return not self._with_place

    def may_claim(self, host: str) -> bool:
        """A user who moves a database knows where it is."""
        is_claimed = bool(self.owner) and not self.is_unclaimed
        return host in self.informed and (is_claimed or host in self.disputed)

    def is_foreign_on(self, host: str) -> bool:
        """Whether a host knows that it must not use its copy, not even to read."""
        is_owned = self.owner not in ("", host) and not self.is_unclaimed and host in self.informed
        return is_owned or host in self.outdated

    def may_refuse(self, host: str) -> bool:
        if self.owner:
            return host != self.owner or (self.is_unclaimed and not self.is_up_to_date(host))
        is_held = bool(self._overruled) and host != self._previous_owner
        is_unsure = self._is_in_doubt or host in self._may_be_outdated or not self.is_up_to_date(host)
        return is_held or is_unsure or bool((self._rivals | self._restored | self._lingering) - {host})

    def hosts_in_refusal(self, host: str) -> set[str]:
        """The hosts that a refusal on this host must name."""
        return ({self.owner} | self.disputed) - {"", host} if self.is_up_to_date(host) else set()

    def judge_use(self, writer: Container) -> str:
        """What is wrong with a writer that is not cut off; empty if nothing is."""
        host, cluster = writer.host, self._cluster
        if host in self.outdated:
            return f"{writer} uses an outdated copy of {self}"
        if self.disputed:
            is_guess = host in self.informed
            return f"{writer} runs, although only a user knows where {self} is" if is_guess else ""
        if self.owner not in ("", host) and host in self.informed:
            return f"{writer} uses its own copy, but {self} is on {self.owner}"
        connected = cluster.connected_to(host)
        if not self.owner and host in self._rivals and self._rivals - {cluster.removed} <= connected:
            self._give_to(host, self._announce(*connected))
        return ""
