"""Reads the text of `/metrics`."""

from prometheus_client.parser import text_string_to_metric_families


class Scraped:
    """The samples of one scrape. Names are given without the prefix `ewallet_`."""

    def __init__(self, text: bytes) -> None:
        families = text_string_to_metric_families(text.decode())
        self.samples = [sample for family in families for sample in family.samples]
        series = {(each.name, *sorted(each.labels.items())) for each in self.samples}
        assert len(series) == len(self.samples), "a series occurs twice"

    def by(self, label: str, name: str, /, **labels: str) -> dict[str, float]:
        """Return the sum of the matching samples for each value of a label."""
        sums: dict[str, float] = {}
        for each in self.samples:
            if each.name == f"ewallet_{name}" and labels.items() <= each.labels.items():
                key = each.labels.get(label, "")
                sums[key] = sums.get(key, 0) + each.value
        return sums

    def sum(self, name: str, /, **labels: str) -> float:
        """Return the sum of the matching samples, of which there must be one."""
        return self.by("", name, **labels)[""]
