"""Django caches pages as large as three-pods.yaml allows."""

import os
import unittest

import django
from django.conf import settings
from django.core.cache import cache
from django.http import HttpResponse
from django.test import RequestFactory
from django.views.decorators.cache import cache_page

BACKEND = {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": f"redis://{os.environ['REDIS']}"}
settings.configure(CACHES={"default": BACKEND}, ALLOWED_HOSTS=["*"])
django.setup()


class LargePages(unittest.TestCase):
    def test_a_page_is_rendered_once(self):
        view = cache_page(600)(lambda request: HttpResponse(os.urandom(int(request.GET["size"]))))
        for size in 5_000_000, 33_000_000:
            first, second = (view(RequestFactory().get("/report", {"size": size})).content for _ in range(2))
            self.assertTrue(len(first) == size and first == second)

    def test_set_many_takes_them_in_its_transaction(self):
        pages = {"small": b"1", "large": os.urandom(33_000_000)}
        cache.set_many(pages, 600)
        self.assertTrue(cache.get_many(pages) == pages)


unittest.main()
