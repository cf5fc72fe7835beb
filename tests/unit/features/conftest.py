import pytest

from features.feature_rig import FeatureRig


@pytest.fixture
def rig() -> FeatureRig:
    return FeatureRig()
