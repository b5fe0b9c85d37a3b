"""What the user must know or do after `logcluster generate k8s`."""

from __future__ import annotations

import re

from logcluster import __version__
from logcluster.cli.generate.answers import Answers


def notices(answers: Answers, before: Answers | None, directory: str) -> list[str]:
    """Return the notices for an overlay.

    Args:
        answers: The answers of this run.
        before: The answers of the last run, if there was one.
        directory: The overlay's directory, quoted for a shell.
    """
    found = []
    tag = re.search(r":v?(\d+\.\d+\.\d+)[\w.-]*$", answers.image)
    if tag is not None and _numbers(tag[1]) < _numbers(__version__):
        found.append(
            f"image {answers.image} is older than this version, {__version__}, and may not support the settings and "
            "scripts of this overlay; choose a newer one with --image"
        )
    if not answers.stable_addresses:
        found.append(
            "the pods keep their names in the headless Service, so writes can stall after a restart. To prevent that, "
            f"use --stable-addresses. {_certificate_names(answers)}"
        )
    if answers.external_anonymous:
        found.append("outside clients need no credentials, and have full access until the cluster has users")
    elif answers.external != "none":
        found.append(
            "outside clients need users. After you apply the overlay, create the first one with "
            f"`kubectl -n {answers.namespace} exec -it logcluster-0 -- logcluster user create admin`"
        )
    if answers.tls and not answers.tls_secret and not (before and before.tls):
        found.append("the certificate needs cert-manager. To use your own instead, add --tls-secret NAME")
    return found + ([] if before is None else _for_changes(answers, before, directory))


def _for_changes(answers: Answers, before: Answers, directory: str) -> list[str]:
    found = []
    kubectl = f"kubectl -n {answers.namespace}"
    if answers.brokers < before.brokers:
        found.append(
            f"before you apply the overlay, run `{directory}/scale.sh {answers.brokers} {answers.namespace}`. It moves "
            "the replicas off the pods that are removed"
        )
    if answers.has_other_storage(before):
        found.append(f"before you apply the overlay to a running cluster: {answers.storage_procedure(before)}")
    if answers.tls != before.tls:
        found.append(
            "on a running cluster, set LOGCLUSTER_TLS_ACCEPT_PLAIN=true in the ConfigMap logcluster-environment while "
            "TLS is on for only some nodes and clients; see docs/security.md"
        )
    if answers.stable_addresses and not before.stable_addresses:
        found.append(f"the pods get new names. {_certificate_names(answers)}")
    services = " ".join(f"logcluster-{ordinal}-external" for ordinal in range(before.brokers))
    if answers.external == before.external == "nodeport" and answers.brokers_per_pod != before.brokers_per_pod:
        found.append(
            "the node ports change, which interrupts outside clients until the pods have restarted. Before you apply "
            f"the overlay, free the old ones with `{kubectl} delete service {services}`"
        )
    if answers.external == "none" and before.external != "none":
        found.append(
            "applying the overlay does not delete Services. When all pods have restarted, run "
            f"`{kubectl} delete service --ignore-not-found logcluster-external {services}`"
        )
    if before.shrink_policy and not answers.shrink_policy:
        found.append(f"if the policy was applied, remove it with `kubectl delete -k {directory}/refuse-shrinking`")
    return found


def _certificate_names(answers: Answers) -> str:
    names = ", ".join([f"*.{answers.namespace}.svc", *answers.voter_pods.values()])
    return f"If you maintain a certificate for the nodes, first add these names to it: {names}"


def _numbers(version: str) -> list[int]:
    return [int(number) for number in re.findall(r"\d+", version)[:3]]
