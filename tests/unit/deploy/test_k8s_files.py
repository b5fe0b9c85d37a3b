"""The manifests as files: what can be told without kubectl, and that the texts around them keep up."""

from __future__ import annotations

import re
from pathlib import Path

import kubernetes_validate
import yaml
from support.cluster.pod_support import K8S, OVERLAYS, ROOT

import logcluster

FILES = sorted(K8S.rglob("*.yaml"))
OBJECTS = [path for path in FILES if path.name != "kustomization.yaml" and "patch" not in path.read_text()]
WHOLE = {"statefulset.yaml", "services.yaml", "pod-disruption-budget.yaml", "network-policy.yaml", "policy.yaml",
         "service-account.yaml", "namespace.yaml", "pod.yaml", "rights.yaml"}  # fmt: skip


def relative(path: Path) -> str:
    return path.relative_to(K8S).as_posix()


class Strict(yaml.SafeLoader):
    """Refuses what other loaders silently take the last of."""

    def construct_mapping(self, node: yaml.MappingNode, deep: bool = False) -> dict[object, object]:
        keys = [self.construct_object(key) for key, _ in node.value]
        if len(keys) != len(set(keys)):
            raise yaml.YAMLError(f"a key stands twice among {keys}")
        return super().construct_mapping(node, deep)


def test_every_file_is_yaml_with_every_key_once() -> None:
    wrong = []
    for path in FILES:
        try:
            if not list(yaml.load_all(path.read_text(), Loader=Strict)):  # a SafeLoader
                wrong.append(f"{relative(path)}: empty")
        except yaml.YAMLError as error:
            wrong.append(f"{relative(path)}: {error}")
    assert not wrong, "\n".join(wrong)


def test_whole_objects_are_valid_to_the_letter() -> None:
    wrong = []
    for path in (path for path in OBJECTS if path.name in WHOLE):
        for found in yaml.safe_load_all(path.read_text()):
            if isinstance(found, dict):
                try:
                    kubernetes_validate.validate(found, "1.37", strict=True)
                except kubernetes_validate.ValidationError as error:
                    wrong.append(f"{relative(path)}: {error.message}")
    assert not wrong, "\n".join(wrong)


def test_a_kustomization_names_files_that_exist_and_versions_that_are_fixed() -> None:
    wrong = []
    for path in (path for path in FILES if path.name == "kustomization.yaml"):
        found = yaml.safe_load(path.read_text())
        named = [*found.get("resources", []), *found.get("components", [])]
        named += [patch["path"] for patch in found.get("patches", []) if "path" in patch]
        named += [name for generator in found.get("configMapGenerator", []) for name in generator.get("files", [])]
        wrong += [f"{relative(path)}: there is no {name}" for name in named if not (path.parent / name).exists()]
        wrong += [
            f"{relative(path)}: {image} has no fixed version"
            for image in found.get("images", [])
            if not (image.get("digest") or re.fullmatch(r"\d+\.\d+\.\d+", image["newTag"]))
        ]
    assert not wrong, "\n".join(wrong)


def test_the_overlays_take_the_image_of_this_version() -> None:
    version = logcluster.__version__
    for name in OVERLAYS:
        found = yaml.safe_load((K8S / "overlays" / name / "kustomization.yaml").read_text())
        assert [image["newTag"] for image in found["images"]] == [version]
    assert f"image: logcluster:{version}" in (ROOT / "deploy" / "compose.yaml").read_text()
