"""The steps of setup that add and remove the batch clusters which are reached over ssh."""

from __future__ import annotations

import os
import shlex
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import partial

from sotbus.admin.setup import batch_systems, node_steps, node_variables
from sotbus.admin.setup.control import NodeControl
from sotbus.admin.setup.plan import SetupPlan
from sotbus.client.session.autostart import make_node_client
from sotbus.config.loader import CLUSTER_PLUGIN, Config
from sotbus.errors import ConfigError, SotbusError, UsageError
from sotbus.machine.text import counted, quoted
from sotbus.node import launch
from sotbus.plugin.guards import GuardedScheduler
from sotbus.plugin.manager import Plugins


def choose(config: Config, added: Sequence[str], removed: Sequence[str]) -> list[str] | None:
    """Return the clusters that the config is to name, or None if no option asks for a change. *Errors*: UsageError."""
    for name in removed:
        if name in added:
            raise UsageError(f"sotbus setup: {quoted(name)} is given to both --cluster and --no-cluster")
        if name not in config.clusters:
            hint = f"the clusters are: {', '.join(config.clusters) or 'none'}"
            raise UsageError(f"sotbus setup: --no-cluster {quoted(name)} is not a configured cluster", hint=hint)
    chosen = [name for name in dict.fromkeys((*config.clusters, *added)) if name not in removed]
    return chosen if added or removed else None


def install(plan: SetupPlan, node: NodeControl, clusters: Sequence[str], added: Sequence[str]) -> None:
    """Log in to each added cluster, and add the steps that report the changes. The node's steps write the config.

    :param clusters: the result of :func:`choose`.

    *Errors*: SotbusError for the first cluster that the node could not query.
    """
    if added:
        _plan_additions(plan, node, batch_systems.with_clusters(node.config, clusters), list(dict.fromkeys(added)))
    for name in node.config.clusters:
        if name not in clusters:
            jobs = _unfinished_jobs(node, name)
            details = [f"it has {counted(len(jobs), 'unfinished job')}, whose end will not be reported"] if jobs else []
            plan.add("cluster", f"stop following jobs on {name}", partial(_report_removal, plan, node, name), details)


def _plan_additions(plan: SetupPlan, node: NodeControl, planned: Config, added: Sequence[str]) -> None:
    variables = node_steps.plugin_variables(planned)
    with _environment(node_variables.choose(node.record, variables) | launch.inherited(os.environ, variables)):
        schedulers = _schedulers(planned)
        for name in added:
            try:
                warnings = schedulers[name].check()
            except SotbusError as error:
                error.args = (f"{error}; nothing was changed",)
                raise
            plan.notes += [f"Warning: {text}." for text in warnings]
            what = f"follow jobs on {name}; the login needs no prompt, and Slurm answers"
            plan.add("cluster", what, partial("the node follows jobs on {}".format, name))
    plan.notes.append(f"To submit a job: sotbus run -- ssh {shlex.quote(added[0])} 'cd DIR && sbatch FILE'")


def _schedulers(config: Config) -> dict[str, GuardedScheduler]:
    """Return the scheduler that the node would have for each cluster. *Errors*: ConfigError, PluginError."""

    def fail(error: SotbusError) -> None:
        raise error

    plugins = Plugins.load([CLUSTER_PLUGIN], fail)
    for problems in plugins.read_settings(config).values():
        raise ConfigError(problems[0].text)  # without its file and line, since the value may not be written yet
    ((_, scheduler),) = plugins.schedulers()
    found = scheduler.with_clusters()
    return {name: found[f"{scheduler.name}@{name}"] for name in config.clusters}


@contextmanager
def _environment(environ: Mapping[str, str]) -> Iterator[None]:
    """Replace this process's environment. A login that needs another variable of the shell would fail in the node."""
    before = dict(os.environ)
    os.environ.clear()
    os.environ.update(environ)
    try:
        yield
    finally:
        os.environ.clear()
        os.environ.update(before)


def _report_removal(plan: SetupPlan, node: NodeControl, cluster: str) -> str:
    """Add a note on the jobs that are left on a removed cluster. The node runs by now, even if it did not before."""
    if jobs := _unfinished_jobs(node, cluster):
        plan.notes.append(
            f"Warning: {cluster} has {counted(len(jobs), 'unfinished job')}, whose end will not be reported. Nothing "
            f"was cancelled. Run 'sotbus setup --cluster {shlex.quote(cluster)}' to undo this, or 'sotbus jobs' and "
            "'sotbus jobs forget ID' to dismiss a job."
        )
    return f"removed {cluster}"


def _unfinished_jobs(node: NodeControl, cluster: str) -> list[int]:
    """Return the IDs of the node's unfinished jobs on a cluster, or none if no node answers."""
    with suppress(SotbusError, OSError):
        jobs = make_node_client(node.client, starts=False).jobs()
        return [job.id for job in jobs if not job.outcome and job.source.partition("@")[2] == cluster]
    return []
