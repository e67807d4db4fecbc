"""Projects the definitions of custom assets."""

from collections.abc import Mapping

from contracts.assets import Asset, Assets
from contracts.messages.events import (
    AssetDefined,
    AssetDefinitionDeduplicated,
    AssetDefinitionRejected,
)
from contracts.messages.results import Result
from reader.core.context import Applier, ProjectionContext


def asset_appliers(assets: Assets) -> Mapping[type, Applier]:
    """Return the appliers of the events about assets. They add definitions to `assets`."""

    def defined(
        event: AssetDefined, sequence: int, request_number: int, context: ProjectionContext
    ) -> Result:
        assets[event.code] = Asset(event.decimals, sequence, context.at_ms)
        return Result(request_number, None, 0, sequence, context.at_ms, duplicate=False)

    def deduplicated(
        event: AssetDefinitionDeduplicated,
        _sequence: int,
        request_number: int,
        _context: ProjectionContext,
    ) -> Result:
        asset = assets[event.code]
        return Result(request_number, None, 0, asset.sequence, asset.at_ms, duplicate=True)

    def rejected(
        event: AssetDefinitionRejected,
        sequence: int,
        request_number: int,
        context: ProjectionContext,
    ) -> Result:
        return Result(request_number, event.reason, 0, sequence, context.at_ms, duplicate=False)

    return {
        AssetDefined: defined,
        AssetDefinitionDeduplicated: deduplicated,
        AssetDefinitionRejected: rejected,
    }
