"""Every input of every request is scaled by a case, or is excused by its name."""

import itertools
import re

import protos
from cases import CASES
from data import RNG
from excuses import EXCUSED
from inputs import REST


def excused_names():
    for names in EXCUSED.values():
        for schemas, fields in re.findall(r"(\S+): ([^;]*)", names):
            for schema, field in itertools.product(schemas.split("/"), fields.split()):
                yield f"{schema}.{field}".replace(".[", "[").removesuffix(".*")


def test_every_input_is_covered_or_excused(meter):
    interfaces = {"rest": REST, "grpc": protos.interface(meter.methods)}
    excused, needed, complaints = set(excused_names()), set(), []
    for transport, interface in interfaces.items():
        uncovered = interface.inputs()
        total = len(uncovered)
        for case in (case for case in CASES.values() if transport in case.transports):
            RNG.seed(0)
            operation, bodies = case.operation, [case.body(case.sizes[0]), case.body(10 * case.sizes[0])]
            if transport == "grpc":
                operation = protos.METHODS[operation]
                bodies = [protos.request(meter.methods[operation], "c", body) for body in bodies]
            uncovered -= interface.grown(operation, *bodies)
        print(f"{transport}: {total - len(uncovered)} inputs are covered and {len(uncovered)} are not")
        needed |= {name for name, _ in uncovered}
        complaints += [f"No case scales `{name}` ({kind}) over {transport}." for name, kind in sorted(uncovered) if name not in excused]
    complaints += [f"`{name}` needs no excuse." for name in sorted(excused - needed)]
    assert not complaints, "\n".join(["Change tests/scaling/cases.py or excuses.py.", *complaints])
