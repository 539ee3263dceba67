"""Nodes that wait for most of those that HYPERCACHE_MEMBERS_FILE lists, and the cures that `status` names."""

import re
import subprocess

from nodes import MANAGEMENT, PEERS, listens
from runbook import NODE, Runbook, Site, until


class Founding(Runbook):
    def list_nodes(self, site: Site, count: int) -> None:
        lines = (f"n{it}@{site.address(it, PEERS)}{' optional' * (it > count)}\n" for it in range(1, 7))
        (self.work / "next").write_text("# The nodes\n" + "".join(lines))
        (self.work / "next").replace(self.work / "members")

    def half_of_six(self) -> Site:
        site = Site(self.work, members_file=self.work / "members", join_timeout="1s")
        self.addCleanup(site.__exit__)
        self.list_nodes(site, 6)
        for number in 1, 2, 3:
            site.start(number)
        for number in 1, 2, 3:
            site.await_log(number, "waiting for most of the listed nodes")
        until("n1 listens", lambda: listens(site.address(1, MANAGEMENT)))
        until("status has the cure", lambda: "POST /cluster/recover?lost=n4,n5,n6 " in site.status())
        self.assertRegex(site.status(), "^unavailable")
        return site

    def expect_one_cluster(self, site: Site) -> None:
        for number in site.processes:
            site.await_ready(number)
        site.settle()
        site.write(["key"])

    def test_one_more_node_starts(self) -> None:
        site = self.half_of_six()
        site.start(6)
        self.expect_one_cluster(site)

    def test_the_list_is_shortened(self) -> None:
        site = self.half_of_six()
        self.list_nodes(site, 3)
        self.expect_one_cluster(site)

    def test_the_missing_nodes_are_given_up(self) -> None:
        site = self.half_of_six()
        site.ask(1, "POST", "/cluster/recover?lost=n4", status=409)
        site.ask(1, "POST", "/cluster/recover?lost=n4,n5,n6")
        self.expect_one_cluster(site)

    def test_status_warns_until_the_list_has_the_size_of_the_cluster(self) -> None:
        site = Site(self.work, members_file=self.work / "members", heartbeat="50ms")
        self.addCleanup(site.__exit__)
        self.list_nodes(site, 3)
        for number in 1, 2, 3, 4:
            site.start(number)
        until("n1 listens", lambda: listens(site.address(1, MANAGEMENT)))
        until("status warns", lambda: re.match("healthy: .* has 4 nodes but starting ones assume 3, .* second cluster", site.status()))
        self.list_nodes(site, 5)
        until("status warns", lambda: "assume 5, so a restart could wait" in site.status())
        self.list_nodes(site, 4)
        until("the warning ends", lambda: re.match("healthy: (?!.*assume)", site.status()))

    def test_a_file_from_any_editor_passes_the_check(self) -> None:
        path = self.work / "members"
        for encoding in "utf-8", "utf-8-sig", "utf-16":
            path.write_bytes("# nodes\ra@b:1 # first\r\n\tc@d:1\toptional #later\n".encode(encoding))
            subprocess.run([NODE, "--check-config", "--members-file", path], env={}, capture_output=True, check=True)

    def test_a_bad_file_fails_the_check(self) -> None:
        path = self.work / "members"
        for text, error in (None, "No such file"), ("a@b:1\nb:1", "line 2"), ("a@b:1 x", "line 1"), ("#", "no node"), ("a@b:1\na@c:1", "twice"):
            if text:
                path.write_text(text)
            ran = subprocess.run([NODE, "--check-config", "--members-file", path], env={}, capture_output=True, text=True, check=False)
            self.assertNotEqual(ran.returncode, 0)
            self.assertIn(error, ran.stderr)
