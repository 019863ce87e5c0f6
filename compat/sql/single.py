"""TiDB on a single store: Kiva's, or the one that is built in."""

from cluster import HOST, Cluster


class OnKiva(Cluster):
    """TiDB on a playground with one store."""

    def start(self, store_config):
        (self.directory / "kiva.toml").write_text(f"[store]\n{store_config}")
        self.spawn("kiva", self.port + 4, [
            self.kiva, "playground", "--config", "kiva.toml", "--stores", "1", "--data-dir", "kiva",
            "--host", HOST, "--port", str(self.port + 2),
            "--store-port", str(self.port + 4), "--status-port", str(self.port + 5)])
        self.start_sql_server()


class OnBuiltIn(Cluster):
    """TiDB on unistore, in its own process and in memory."""

    def start(self, store_config):
        self.start_sql_server("--store", "unistore", "--path", "")
