"""tooz, whose script that deletes a group uses several keys."""

import os
import unittest
import uuid

from tooz import coordination


class Tooz(unittest.TestCase):
    def member(self, name):
        coordinator = coordination.get_coordinator(f"redis://{os.environ['REDIS']}", name)
        coordinator.start()
        self.addCleanup(coordinator.stop)
        return coordinator

    def test_a_group_is_deleted_once_it_is_empty(self):
        one, other, group = self.member(b"one"), self.member(b"other"), uuid.uuid4().hex.encode()
        one.create_group(group).get()
        other.join_group(group).get()
        self.assertEqual(one.get_members(group).get(), {b"other"})
        self.assertRaises(coordination.GroupNotEmpty, one.delete_group(group).get)
        other.leave_group(group).get()
        one.delete_group(group).get()
        self.assertNotIn(group, other.get_groups().get())

    def test_a_lock_has_one_holder(self):
        name = uuid.uuid4().hex.encode()
        mine, theirs = (self.member(member).get_lock(name) for member in (b"one", b"other"))
        self.assertTrue(mine.acquire(blocking=False))
        self.assertFalse(theirs.acquire(blocking=False))
        self.assertTrue(mine.release())
        self.assertTrue(theirs.acquire(blocking=False))


if __name__ == "__main__":
    unittest.main()
