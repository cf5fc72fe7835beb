"""Records the dials of a mesh that reaches no host."""

from mesh.stage import Stage
from tulle.mesh.mesh_events import Dial
from tulle.mesh.views import DialFailure


def failed_dials(stage: Stage, seconds: int, failure: DialFailure = DialFailure.SILENT) -> list[tuple]:
    dialled = []
    for _ in range(seconds):
        for event in stage.pass_time(1):
            if isinstance(event, Dial):
                stage.mesh.dial_failed(event.target, "failed", stage.now, failure)
                dialled.append(event.target)
    return dialled
