"""django-cacheops, whose scripts derive the names of their keys."""

import os
import tempfile
import unittest
from concurrent.futures import ThreadPoolExecutor

import django
from django.conf import settings
from django.db import connection, models
from django.test.utils import CaptureQueriesContext

folder = tempfile.TemporaryDirectory()
settings.configure(
    INSTALLED_APPS=["cacheops", __name__],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": f"{folder.name}/db"}},
    CACHEOPS_REDIS=f"redis://{os.environ['REDIS']}/2",
    CACHEOPS={"*.*": {"ops": "all", "timeout": 600}},
)
django.setup()


class Post(models.Model):
    author = models.IntegerField()

    class Meta:
        app_label = __name__


def count(author, above=0):
    return Post.objects.filter(author=author, id__gt=above).count()


class Cacheops(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.addClassCleanup(folder.cleanup)
        with connection.schema_editor() as editor:
            editor.create_model(Post)

    def test_a_write_invalidates_only_the_queries_that_it_changes(self):
        post = Post.objects.create(author=1)
        self.assertEqual([count(1), count(2), Post.objects.get(id=post.id).author], [1, 0, 1])
        with CaptureQueriesContext(connection) as queries:
            self.assertEqual([count(1), count(2)], [1, 0])
        self.assertEqual(len(queries), 0)
        Post.objects.create(author=1)
        with CaptureQueriesContext(connection) as queries:
            self.assertEqual([count(1), count(2)], [2, 0])
        self.assertEqual(len(queries), 1)
        post.author = 2
        post.save()
        self.assertEqual([count(1), count(2), Post.objects.get(id=post.id).author], [1, 1, 2])

    def test_queries_that_are_cached_at_once_are_all_invalidated(self):
        with ThreadPoolExecutor(5) as pool:
            for posts in range(3):
                self.assertEqual(set(pool.map(lambda above: count(3, -above), range(40))), {posts})
                Post.objects.create(author=3)


if __name__ == "__main__":
    unittest.main()
