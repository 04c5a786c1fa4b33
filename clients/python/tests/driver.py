"""Answers the contract's requests (tests/interop). Odd ones use threads, and even ones asyncio."""

import asyncio
import json
import sys
import time
from concurrent.futures import ThreadPoolExecutor

from psycopg.rows import dict_row

from reeve import Reeve, ReeveError

PROBE = """SELECT current_database() AS database, session_user::text AS role, inet_server_port() AS port,
                  pg_is_in_recovery() AS standby"""
INSERT = "INSERT INTO visit (id, host) VALUES (%(visit)s, %(host)s)"

reeve = Reeve(max_connections=20, timeout=60)


def resolved(tenant):
    return {"tenant": tenant.id, "slug": tenant.slug, "settings": dict(tenant.settings)}


def only(request):
    return {"channel": request.get("channel"), "labels": request.get("labels"), "include_copies": "copies" in request}


def serve(request):
    if request["op"] == "each":
        return {"slugs": list(reeve.for_each_tenant(resolved, **only(request)))}
    if request["op"] == "resolve":
        return resolved(reeve.resolve(**{request["kind"]: request["key"]}))
    with reeve.run_as(request["host"]), reeve.connection(read=request["op"] == "read") as connection:
        if request["op"] == "write":
            connection.execute(INSERT, request)
            time.sleep(request["hold_ms"] / 1000)
        return connection.cursor(row_factory=dict_row).execute(PROBE).fetchone()


async def aserve(request):
    if request["op"] == "each":
        return {"slugs": list(await reeve.afor_each_tenant(lambda _: asyncio.sleep(0), **only(request)))}
    if request["op"] == "resolve":
        return resolved(await reeve.aresolve(**{request["kind"]: request["key"]}))
    async with reeve.run_as(request["host"]), reeve.aconnection(read=request["op"] == "read") as connection:
        if request["op"] == "write":
            await connection.execute(INSERT, request)
            await asyncio.sleep(request["hold_ms"] / 1000)
        return await (await connection.cursor(row_factory=dict_row).execute(PROBE)).fetchone()


async def answer(request):
    try:
        reply = await (asyncio.to_thread(serve, request) if request["id"] % 2 else aserve(request))
    except ReeveError as error:
        reply = {"error": str(error), "status": error.status, "reason": error.reason}
    except Exception as error:  # noqa: BLE001 (the harness judges it)
        reply = {"error": repr(error)}
    print(json.dumps({"id": request["id"], **reply}), flush=True)


async def main():
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(17))
    async with reeve, asyncio.TaskGroup() as tasks:
        await reeve.aready()
        print('{"id":0}', flush=True)
        while line := await asyncio.to_thread(sys.stdin.readline):
            tasks.create_task(answer(json.loads(line)))


asyncio.run(main())
