"""Prints dashboard.json, which it builds with Grafana's SDK. After a change, run this from the repository's root:

target/packaging/python/bin/python packaging/monitoring/dashboard.py | tee packaging/{,helm/}monitoring/dashboard.json
"""

from string import ascii_uppercase

from grafana_foundation_sdk.builders import common, dashboard, prometheus, stat, timeseries
from grafana_foundation_sdk.cog.encoder import JSONEncoder
from grafana_foundation_sdk.models.common import (
    BigValueGraphMode,
    DataSourceRef,
    LegendDisplayMode,
    LegendPlacement,
    SortOrder,
    TooltipDisplayMode,
)
from grafana_foundation_sdk.models.dashboard import (
    DashboardCursorSync,
    Threshold,
    ThresholdsMode,
    VariableOption,
    VariableRefresh,
    VariableSort,
)

SOURCE = DataSourceRef("prometheus", "${datasource}")
SERVERS = 'job=~"$job", instance=~"$instance"'
# The documented scrape interval. Grafana derives $__rate_interval from it.
MIN_STEP = "30s"


def field(name: str) -> str:
    return f'redis_script_values{{{SERVERS}, key="lockfence_{name}"}}'


def rate(name: str) -> str:
    return f"rate({field(name)}[$__rate_interval])"


def query(expression: str, legend: str) -> prometheus.Dataquery:
    return prometheus.Dataquery().datasource(SOURCE).expr(expression).legend_format(legend).interval(MIN_STEP)


def figure(title: str, description: str, expression: str, *, unit: str = "none", bad: bool = True) -> stat.Panel:
    """The current value. If `bad` is set, any value above zero is red."""
    colours = [Threshold(None, "green"), Threshold(1, "red")] if bad else [Threshold(None, "text")]
    return (
        stat.Panel()
        .title(title)
        .description(description)
        .datasource(SOURCE)
        .with_target(query(expression, title).ref_id("A").instant())
        .reduce_options(common.ReduceDataOptions().calcs(["lastNotNull"]))
        .graph_mode(BigValueGraphMode.NONE)
        .thresholds(dashboard.ThresholdsConfig().mode(ThresholdsMode.ABSOLUTE).steps(colours))
        .unit(unit)
        .span(4)
        .height(4)
    )


def graph(title: str, description: str, unit: str, lines: dict[str, str]) -> timeseries.Panel:
    """`lines` maps each legend to its expression."""
    panel = (
        timeseries.Panel()
        .title(title)
        .description(description)
        .datasource(SOURCE)
        .legend(
            common.VizLegendOptions()
            .show_legend(True)
            .display_mode(LegendDisplayMode.LIST)
            .placement(LegendPlacement.BOTTOM)
        )
        .tooltip(common.VizTooltipOptions().mode(TooltipDisplayMode.MULTI).sort(SortOrder.DESCENDING))
        .unit(unit)
        .min(0)
        .span(8)
        .height(8)
    )
    for letter, (legend, expression) in zip(ascii_uppercase, lines.items(), strict=False):
        panel.with_target(query(expression, legend).ref_id(letter).range())
    return panel


def by_server(expressions: dict[str, str]) -> dict[str, str]:
    """A sum would count each lock of a quorum several times."""
    return {f"{name} on {{{{instance}}}}": expression for name, expression in expressions.items()}


def percentiles(histogram: str) -> dict[str, str]:
    buckets = f"sum by (le) (rate(lockfence_{histogram}_bucket{{{SERVERS}}}[$__rate_interval]))"
    return {f"p{percent}": f"histogram_quantile({percent / 100}, {buckets})" for percent in (50, 90, 99)}


def mean(histogram: str) -> dict[str, str]:
    return {"mean": f"sum({rate(histogram + '_sum')}) / sum({rate(histogram + '_count')})"}


def by_lock(title: str, description: str, unit: str, metric: str) -> timeseries.Panel:
    expression = f"max by (db, lock) (lockfence_lock_{metric}{{{SERVERS}}})"
    return graph(title, description, unit, {"{{lock}} (db {{db}})": expression}).no_value("None")


def health() -> list[stat.Panel | timeseries.Panel]:
    alerts = f'ALERTS{{{SERVERS}, alertname=~"Lockfence.+", alertstate="firing"}}'
    return [
        figure(
            "Servers with the module",
            "Primaries and replicas whose metrics arrive.",
            f"sum({field('loaded')}) or vector(0)",
            bad=False,
        ),
        figure("Firing alerts", "The lockfence alerts of these servers.", f"count({alerts}) or vector(0)"),
        figure(
            "Paused for",
            "How long locking has been paused waiting for a replica.",
            f"max({field('replica_pause_ms')})",
            unit="ms",
        ),
        figure(
            "Missing replicas",
            "Replicas that must acknowledge each change, but are disconnected or lagging.",
            f"sum({field('replicas_missing')})",
        ),
        figure(
            "Incomplete servers",
            "Servers that have missed changes, and refuse locks and fenced writes.",
            f"sum({field('unapplied_changes')} > bool 0)",
        ),
        figure(
            "Servers without lock names",
            "Servers whose exporter cannot run LOCK.TOP. Their hot locks and hung holders are not reported.",
            f"sum({field('top_readable')} == bool 0)",
        ),
        graph("Alerts", "The number of firing alerts.", "none", {"{{alertname}}": f"count by (alertname) ({alerts})"}),
        graph(
            "Time paused",
            "The share of the time in which locking was paused waiting for a replica.",
            "percentunit",
            by_server({"paused": f"{rate('replica_pause_ms_total')} / 1000"}),
        ),
        graph(
            "Pauses and stalls",
            "A pause waits for a replica. In a stall, the server is unresponsive for over a second.",
            "ops",
            by_server(
                {
                    "pauses": rate("replica_pauses_total"),
                    "stalls": rate("stalls_total"),
                    "unconfirmed replies": rate("replies_unconfirmed_total"),
                }
            ),
        ),
    ]


def rates() -> list[timeseries.Panel]:
    return [
        graph(
            "Grants",
            "All grants, and those that went to a waiter.",
            "ops",
            by_server({"grants": rate("grants_total"), "handovers": rate("handovers_total")}),
        ),
        graph(
            "Not granted",
            "Non-blocking acquires that found the lock taken, waits that timed out, and QUEUEFULL replies.",
            "ops",
            by_server(
                {
                    "refusals": rate("refused_total"),
                    "timeouts": rate("wait_timeouts_total"),
                    "queue full": rate("queue_full_total"),
                }
            ),
        ),
        graph(
            "Lost locks",
            "Leases that expired without being released, and rejected tokens. `lockfence log` shows the holders.",
            "ops",
            by_server({"expired": rate("expired_total"), "fenced": rate("fenced_total")}),
        ),
    ]


def waits() -> list[timeseries.Panel]:
    return [
        graph(
            "Wait time",
            "Waits that have ended. The buckets are wide, so a percentile is an order of magnitude.",
            "ms",
            percentiles("wait_ms") | mean("wait_ms"),
        ),
        graph(
            "Waiters",
            "Current waiters, and locks with at least one waiter.",
            "none",
            by_server({"waiters": field("waiters"), "contended locks": field("contended_locks")}),
        ),
        graph(
            "Oldest wait",
            "How long the oldest current waiter has waited.",
            "ms",
            by_server({"oldest": field("oldest_wait_ms")}),
        ),
    ]


def holds() -> list[timeseries.Panel]:
    return [
        graph(
            "Hold time",
            "Holds that have ended. The buckets are wide, so a percentile is an order of magnitude.",
            "ms",
            percentiles("hold_ms") | mean("hold_ms"),
        ),
        graph("Held locks", "Locks that are currently held.", "none", by_server({"held": field("held_locks")})),
        by_lock(
            "Long holds that turn clients away",
            "How long the holder had held the lock when it last turned a client away, if over a minute.",
            "ms",
            "held_ms",
        ),
    ]


def hot_locks() -> list[timeseries.Panel]:
    panels = [
        by_lock(
            "Time waited by lock",
            "The total length of the waits in about the last minute, if at least 5 s.",
            "ms",
            "waited_ms",
        ),
        by_lock("Longest wait by lock", "The longest recent wait, if at least a second.", "ms", "longest_wait_ms"),
        by_lock("Waits by lock", "Waits per second, if at least one.", "ops", "waits_per_second"),
        by_lock("Refusals by lock", "Refusals per second, if at least one.", "ops", "refusals_per_second"),
    ]
    return [panel.span(12) for panel in panels]


def label_variable(label: str, matchers: str) -> dashboard.QueryVariable:
    return (
        dashboard.QueryVariable(label)
        .label(label.capitalize())
        .datasource(SOURCE)
        .query(f"label_values(redis_script_values{{{matchers}}}, {label})")
        .refresh(VariableRefresh.ON_TIME_RANGE_CHANGED)
        .sort(VariableSort.ALPHABETICAL_ASC)
        .multi(True)
        .include_all(True)
        .all_value(".+")
        .current(VariableOption(text="All", value="$__all"))
    )


def build() -> dashboard.Dashboard:
    board = (
        dashboard.Dashboard("lockfence")
        .uid("lockfence")
        .description("Needs the exporter script and the Prometheus rules of lockfence.")
        .tags(["lockfence", "redis", "valkey"])
        .time("now-1h", "now")
        .refresh("30s")
        .tooltip(DashboardCursorSync.CROSSHAIR)
        .with_variable(dashboard.DatasourceVariable("datasource").label("Data source").type("prometheus"))
        .with_variable(label_variable("job", 'key="lockfence_loaded"'))
        .with_variable(label_variable("instance", 'job=~"$job", key="lockfence_loaded"'))
    )
    rows = {
        "Health and pauses": health(),
        "Rates": rates(),
        "Waits": waits(),
        "Holds": holds(),
        "Hot locks": hot_locks(),
    }
    for row, (title, panels) in enumerate(rows.items(), start=1):
        board.with_row(dashboard.Row(title).id(100 * row))
        for number, panel in enumerate(panels, start=1):
            board.with_panel(panel.id(100 * row + number))
    return board


if __name__ == "__main__":
    print(JSONEncoder(sort_keys=True, indent=2).encode(build().build()))
