"""redis-py, unmodified, against a cluster that requires TLS: a node is at $ANNULUS_PORT, and $ANNULUS_CACERT has issued the certificates.

Run by `cargo xtask clients`. Every check prints what failed; the last line counts.
"""

import os

import redis
from checks import attempt, check, expect_error, finish
from failover import eventually
from redis.cluster import RedisCluster

NODE = {"host": "127.0.0.1", "port": int(os.environ["ANNULUS_PORT"]), "ssl": True, "ssl_ca_certs": os.environ["ANNULUS_CACERT"]}
USER = {"username": "shop", "password": "secret"}


def create_user():
    operator = redis.Redis(**NODE)
    operator.acl_setuser("shop", enabled=True, passwords=["+secret"], keys=["cart:*"], categories=["+@all", "-@admin"])
    check(operator.acl_getuser("shop")["enabled"], "ACL GETUSER")
    cluster = RedisCluster(**NODE)
    nodes = [node.redis_connection for node in cluster.get_nodes()]
    check(eventually(lambda: all("shop" in node.acl_users() for node in nodes)), "every node has the user")


def use(client, what):
    values = {f"cart:{number}": os.urandom(number * 3000) for number in range(100)}
    pipeline = client.pipeline(transaction=False)
    for key, value in values.items():
        pipeline.set(key, value).get(key)
    check(pipeline.execute()[1::2] == list(values.values()), f"{what}: a pipeline")
    expect_error(lambda: client.get("price:1"), "No permissions to access a key", f"{what}: a foreign key")


attempt("a user", create_user)
attempt("a plain client", lambda: use(redis.Redis(**NODE, **USER), "a plain client"))
attempt("a cluster client", lambda: use(RedisCluster(**NODE, **USER, protocol=3), "a cluster client"))
finish()
