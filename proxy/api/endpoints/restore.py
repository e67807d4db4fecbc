"""The endpoint that finishes a restore."""

from typing import Final, Literal, TypedDict

from proxy import problems
from proxy.access.authorization import check_reads_all
from proxy.access.identity import Scope
from proxy.api.endpoints.endpoint import Endpoint, EndpointSection, Reply
from proxy.http.app import App, Request
from proxy.http.whole_response import WholeResponse, json_response


class RestoreFinished(TypedDict):
    """The wallet has no unfinished restore."""

    status: Literal["finished"]


async def finish_restore(app: App, request: Request) -> WholeResponse:
    """Finish a restore, once its lost writes have been repeated.

    This admits tokens again, as `ewallet finish-restore` does. It also keeps a rehearsal's copy,
    which retires the wallet that was restored. It may take 15 s. Retries are safe, and so is a
    request to a wallet that was never restored. The `every-account` scope is also required.
    """
    check_reads_all(request.identity)
    await app.authenticator.restore.finish()
    finished: RestoreFinished = {"status": "finished"}
    return json_response(200, finished)


RESTORES: Final = EndpointSection(
    "Restores",
    "An application that repeats its own lost writes can finish a restore without an operator.",
    (
        Endpoint(
            "POST",
            "/wallet/restore/finish",
            finish_restore,
            Scope.ISSUE,
            replies=(Reply(200, "No restore is unfinished.", (RestoreFinished,)),),
            problems=(problems.OLD_WALLET_NOT_RETIRED, problems.UNAVAILABLE),
            ends_rehearsal=True,
        ),
    ),
)
