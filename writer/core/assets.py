"""The rule for defining a custom asset."""

from contracts.assets import ASSET_PARTITION, Assets
from contracts.limits import ASSETS_MAX
from contracts.messages.commands import DefineAsset
from contracts.messages.events import (
    AssetDefined,
    AssetDefinitionDeduplicated,
    AssetDefinitionRejected,
    Event,
)
from contracts.rejections import Rejection


def decide_definition(command: DefineAsset, partition: int, assets: Assets) -> Event:
    """Return the event that a definition causes in a partition that has these assets."""
    if partition != ASSET_PARTITION:
        return AssetDefinitionRejected(command.code, Rejection.WRONG_PARTITION)
    known = assets.get(command.code)
    if known is not None:
        if known.decimals == command.decimals:
            return AssetDefinitionDeduplicated(command.code, known.sequence)
        return AssetDefinitionRejected(command.code, Rejection.ASSET_EXISTS)
    if len(assets) >= ASSETS_MAX:
        return AssetDefinitionRejected(command.code, Rejection.TOO_MANY_ASSETS)
    return AssetDefined(command.code, command.decimals)
