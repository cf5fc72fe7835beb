"""A demonstration of tulle with a different container engine on each host.

Run it with ``make demo-engines``. Engines, daemons and commands are the real ones; hosts are network
namespaces. The exit status is 0 only if all checks succeed. Everything is removed at the end, even after an
interruption.
"""

import sys

from presentation import Demo, Stage, run_demo

from lab import Lab, engines, podman

IMAGE = engines.IMAGE
DATABASE = "nc -ll -p 80 -e echo {}"
"""Answers each connection with a text."""
RUN = "-d --network tulle"


class EnginesDemo(Demo):
    """The demonstration with Docker, two versions of Podman, and containerd."""

    def __init__(self, lab: Lab, stage: Stage) -> None:
        self.docker = engines.Engine(lab, "docker")
        self.new = lab.host("podman5", kind=podman.NewPodmanHost)
        self.old = lab.host("podman4", kind=podman.CniHost)
        super().__init__(lab, stage, [self.docker.host, self.new, self.old])

    def steps(self) -> None:
        self.launch()
        self.application()
        self.move()
        self.isolated()

    def launch(self) -> None:
        self.stage.section(
            "Three hosts with different engines",
            "tulle finds the engines of its host, and installs the plugin that each needs."
            " containerd and Podman 4 use CNI, which needs the flag --cni.",
        )
        self.docker.start()
        self.old.start_containerd()
        self.stage.type(self.docker.host, "docker version --format 'Docker {{.Server.Version}}'")
        self.stage.type(self.new, "podman --version")
        self.stage.type(self.old, "podman --version; ctr --version")
        self.start_network({self.old: "--cni"})
        self.stage.claim("each host is connected to both others", self.all_connected, timeout=60)
        self.docker.wait_network()
        for host in self.hosts[1:]:
            self.stage.type(host, "podman network ls")

    def application(self) -> None:
        self.stage.section(
            "One application on all of them",
            "Its parts find each other by name: web calls api, and api calls db.",
        )
        self.stage.type(self.docker.host, f"docker run {RUN} --name db {IMAGE} {DATABASE.format('3 books')}")
        api = 'nc -ll -p 80 -e sh -c "echo api: \\$(nc db 80 </dev/null)"'
        self.stage.type(self.new, f"podman run {RUN} --name api {IMAGE} {api}")
        web = 'nc -ll -p 80 -e sh -c "echo web: \\$(nc api 80 </dev/null)"'
        self.stage.type(self.old, f"podman run {RUN} --name web {IMAGE} {web}")
        self.answers("3 books")

    def move(self) -> None:
        self.stage.section(
            "A part moves to another engine", "Its DNS name follows it; the other parts need no change."
        )
        self.stage.type(self.docker.host, "docker rm -f db")
        self.stage.type(self.new, f"podman run {RUN} --name db {IMAGE} {DATABASE.format('4 books')}")
        self.answers("4 books")

    def isolated(self) -> None:
        self.stage.section(
            "An isolated network", "It is created with one engine, and appears in the others on all hosts."
        )
        self.stage.type(self.new, "podman network create -d tulle shop")
        for host, command in ((self.docker.host, "docker"), (self.old, "podman")):
            self.stage.claim(
                f"{command} on {host.short} has it",
                lambda host=host, command=command: "shop" in host.run(
                    command, "network", "ls", env=host.environment()
                ).stdout,
            )  # fmt: skip
        self.stage.type(self.docker.host, f"docker run -d --name safe --network shop {IMAGE} sleep 99")
        self.stage.type(self.old, f"podman run --rm --cap-add net_raw --network shop {IMAGE} ping -c 1 safe")
        outside = self.old.podman("run", "--rm", "--network", "tulle", IMAGE, "nslookup", "safe", check=False)
        self.stage.claim("its names do not resolve on other networks", lambda: outside.returncode != 0)

    def answers(self, expected: str) -> None:
        """Ask the application from a container of containerd."""
        ask = f"ctr run --rm --cni --rootfs {self.old.image} client /bin/nc web 80"
        said = ""

        def is_right() -> bool:
            nonlocal said
            said = self.old.run("sh", "-c", ask, env=self.old.environment(), check=False).stdout
            return f"web: api: {expected}" in said

        self.stage.claim(f"a container of containerd reads: web: api: {expected}", is_right)


if __name__ == "__main__":
    lacking = engines.missing() or podman.missing()
    sys.exit(run_demo(EnginesDemo, Stage(), lacking))
