"""A Django site, unmodified: cache, cached pages, sessions and login.

Run by `cargo xtask clients frameworks`. The argument names the cache backend: `django` (Django's own) or `django-redis`.
The settings are those of `src/manual/clients.md`.
"""

import sys
import uuid
from concurrent.futures import ThreadPoolExecutor

import django
from checks import check, finish
from django.conf import settings
from django.contrib import auth
from django.core.cache import cache
from django.core.management import call_command
from django.http import HttpResponse
from django.test import Client
from django.urls import path
from django.views.decorators.cache import cache_page
from failover import IS_CLUSTER, NODES, PATIENCE_S, eventually, run
from redis.sentinel import Sentinel

BACKEND = sys.argv[1]
THREADS = 8


def cache_settings():
    backend, options = {
        "django": (
            "django.core.cache.backends.redis.RedisCache",
            {
                "pool_class": "redis.sentinel.SentinelConnectionPool",
                "service_name": "mymaster",
                "sentinel_manager": Sentinel(NODES, sentinel_kwargs={"retry": None}),
            },
        ),
        "django-redis": (
            "django_redis.cache.RedisCache",
            {
                "CONNECTION_FACTORY": "django_redis.pool.SentinelConnectionFactory",
                "SENTINELS": NODES,
                "SENTINEL_KWARGS": {"retry": None},
            },
        ),
    }[BACKEND]
    if IS_CLUSTER:
        return {"BACKEND": backend, "LOCATION": "redis://mymaster/1", "OPTIONS": options}
    return {"BACKEND": backend, "LOCATION": "redis://%s:%d/1" % NODES[0]}


settings.configure(
    SECRET_KEY="only for this test",
    ALLOWED_HOSTS=["testserver"],
    ROOT_URLCONF=__name__,
    INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes"],
    MIDDLEWARE=["django.contrib.sessions.middleware.SessionMiddleware", "django.contrib.auth.middleware.AuthenticationMiddleware"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
    SESSION_ENGINE="django.contrib.sessions.backends.cache",
    CACHES={"default": cache_settings()},
)
django.setup()


def log_in(request):
    auth.login(request, auth.authenticate(username=request.POST["name"], password=request.POST["password"]))
    return HttpResponse()


def log_out(request):
    auth.logout(request)
    return HttpResponse()


def visit(request):
    request.session["visits"] = request.session.get("visits", 0) + 1
    return HttpResponse(f"{request.user} {request.session['visits']}")


urlpatterns = [
    path("login", log_in),
    path("logout", log_out),
    path("visit", visit),
    path("page/<name>", cache_page(100)(lambda request, name: HttpResponse(uuid.uuid4().hex))),
]


def logged_in():
    browser = Client()
    browser.post("/login", {"name": "ada", "password": "secret"})
    return browser


def in_threads(call, times):
    with ThreadPoolExecutor(THREADS) as pool:
        return list(pool.map(lambda _: call(), range(times)))


def values(phase):
    key = f"{phase}:value"
    cache.set(key, {"a": [1, 2]})
    check(cache.get(key) == {"a": [1, 2]} and cache.has_key(key), "set and get")
    check(cache.touch(key, 100) and cache.touch(key, None) and not cache.touch("missing"), "touch")
    check(cache.delete(key) and not cache.delete(key), "delete")
    check([cache.get_or_set(key, value) for value in "ab"] == ["a", "a"], "get_or_set")
    check(cache.incr_version(key) == 2 and cache.get(key, version=2) == "a", "incr_version")
    check(sum(in_threads(lambda: cache.add(key, "mine"), THREADS)) == 1, "add succeeds in one thread")


def many_values(phase):
    many = {f"{phase}:many:{n}": n for n in range(20)}
    cache.set_many(many)
    check(cache.get_many([*many, "missing"]) == many, "set_many and get_many")
    cache.delete_many(many)
    check(cache.get_many(many) == {}, "delete_many")
    cache.set_many(many, timeout=1)
    check(eventually(lambda: cache.get_many(many) == {}), "the values of set_many expire")


def counters(phase):
    key = f"{phase}:counter"
    cache.set(key, 0)
    check(sorted(in_threads(lambda: cache.incr(key), 400)) == list(range(1, 401)), "incr gives each number once")
    left = cache.decr(key, 100)
    check(left == 300, f"400 increments less 100 are {left}")
    try:
        check(False, f"incr of a missing key gives {cache.incr('missing')}")
    except ValueError:
        check(not cache.has_key("missing"), "incr creates no key")


def pages(phase):
    first, again, other = (Client().get(f"/page/{phase}{n}").content for n in (1, 1, 2))
    check(first == again != other, "cache_page")


def sessions(_phase):
    browser = logged_in()
    check([browser.get("/visit").content for _ in range(2)] == [b"ada 1", b"ada 2"], "login and session")
    cookie = browser.cookies["sessionid"].value
    browser.post("/logout")
    browser.cookies["sessionid"] = cookie
    check(browser.get("/visit").content == b"AnonymousUser 1", "logout deletes the session")
    check(first_browser.get("/visit").content.startswith(b"ada "), "the first login still holds")


def locks(phase):
    lock, rival = (cache.lock(f"{phase}:lock", timeout=100) for _ in range(2))
    check(lock.acquire(blocking=False) and not rival.acquire(blocking=False), "a lock has one holder")
    check(lock.extend(100) and cache.ttl(f"{phase}:lock") > 100, "a lock is extended")
    lock.release()
    cache.set(f"{phase}:sum", 0)

    def add_one():
        with cache.lock(f"{phase}:lock", timeout=100, sleep=0.01, blocking_timeout=PATIENCE_S):
            cache.set(f"{phase}:sum", cache.get(f"{phase}:sum") + 1)

    in_threads(add_one, 80)
    check(cache.get(f"{phase}:sum") == 80, "a lock protects get and set")


def patterns(phase):
    keys = [f"{phase}:pattern:{n}" for n in range(10)]
    check(all(cache.set(key, "v", nx=True) for key in keys), "set nx")
    check(cache.persist(keys[0]) and cache.ttl(keys[0]) is None, "persist")
    check(cache.expire(keys[0], 100) and 0 < cache.ttl(keys[0]) <= 100, "expire")
    pattern = f"{phase}:pattern:*"
    check(sorted(cache.keys(pattern)) == sorted(cache.iter_keys(pattern)) == keys, "keys and iter_keys")
    check(cache.delete_pattern(pattern) == 10 and cache.get_many(keys) == {}, "delete_pattern")


call_command("migrate", verbosity=0)
auth.get_user_model().objects.create_user("ada", password="secret")
first_browser = logged_in()
cache.set("requests", 0, timeout=None)
extras = [locks, patterns] if BACKEND == "django-redis" else []
run([values, many_values, counters, pages, sessions, *extras], lambda: cache.incr("requests"))
cache.clear()
check(cache.get("requests") is None, "clear")
finish()
