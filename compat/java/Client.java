import java.util.Arrays;
import java.util.Iterator;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Timer;
import java.util.TimerTask;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import org.tikv.common.BytePairWrapper;
import org.tikv.common.ByteWrapper;
import org.tikv.common.TiConfiguration;
import org.tikv.common.TiSession;
import org.tikv.common.exception.RawCASConflictException;
import org.tikv.common.exception.TiBatchWriteException;
import org.tikv.common.util.ConcreteBackOffer;
import org.tikv.kvproto.Kvrpcpb.KvPair;
import org.tikv.raw.RawKVClient;
import org.tikv.shade.com.google.protobuf.ByteString;
import org.tikv.txn.KVClient;
import org.tikv.txn.TwoPhaseCommitter;

/**
 * Tests of the official Java client: raw keys and transactions in one cluster. The client has no
 * pessimistic transactions.
 *
 * <p>{@code PD_ADDRS} names a scheduler. The last line has the totals: {@code java: N passed, N
 * failed}.
 */
final class Client {
    /** A whole run takes seconds. A run that exceeds this is aborted. */
    private static final long TIMEOUT_MS = 120_000;

    private static int passed;
    private static int failed;

    private interface Check {
        void run() throws Exception;
    }

    private static void check(String name, Check check) {
        try {
            check.run();
            passed++;
            System.out.println("  ok     " + name);
        } catch (Exception | AssertionError problem) {
            failed++;
            System.out.println("  FAILED " + name + ": " + problem);
        }
    }

    private static void equal(Object found, Object expected) {
        if (!found.equals(expected)) {
            throw new AssertionError("found " + found + ", expected " + expected);
        }
    }

    private static ByteString bytes(String text) {
        return ByteString.copyFromUtf8(text);
    }

    /** Returns a new list, because the client sorts its argument. */
    private static List<ByteString> keys(String names) {
        return Stream.of(names.split(" ")).map(Client::bytes).collect(Collectors.toList());
    }

    /** Formats pairs as {@code key=value}. */
    private static List<String> texts(List<KvPair> pairs) {
        return pairs.stream()
                .map(pair -> pair.getKey().toStringUtf8() + "=" + pair.getValue().toStringUtf8())
                .sorted()
                .toList();
    }

    private static void raw(RawKVClient client) {
        ByteString key = bytes("raw/key");
        check("raw: put, get, delete", () -> {
            client.put(key, bytes("value"));
            equal(client.get(key), Optional.of(bytes("value")));
            client.delete(key);
            equal(client.get(key), Optional.empty());
        });
        check("raw: batches and scans", () -> {
            client.batchPut(Map.of(
                    bytes("raw/a"), bytes("1"), bytes("raw/b"), bytes("2"),
                    bytes("raw/c"), bytes("3"), bytes("raw/d"), bytes("4")));
            List<KvPair> found = client.batchGet(keys("raw/d raw/none raw/a"));
            equal(texts(found), List.of("raw/a=1", "raw/d=4"));
            equal(texts(client.scan(bytes("raw/a"), bytes("raw/c"))), List.of("raw/a=1", "raw/b=2"));
            equal(client.scanPrefix(bytes("raw/")).size(), 4);
            client.batchDelete(keys("raw/a"));
            client.deleteRange(bytes("raw/b"), bytes("raw/d"));
            equal(texts(client.scanPrefix(bytes("raw/"))), List.of("raw/d=4"));
        });
        check("raw: a refused read is an error, and not missing data", () -> {
            try {
                client.batchGet(keys("r".repeat(8_300)));
            } catch (RuntimeException expected) {
                return;
            }
            throw new AssertionError("the key is reported as absent");
        });
        check("raw: compare and swap", () -> {
            client.delete(key);
            equal(client.putIfAbsent(key, bytes("1")), Optional.empty());
            equal(client.putIfAbsent(key, bytes("2")), Optional.of(bytes("1")));
            client.compareAndSet(key, Optional.of(bytes("1")), bytes("3"));
            try {
                client.compareAndSet(key, Optional.of(bytes("1")), bytes("4"));
                throw new AssertionError("the swap succeeded");
            } catch (RawCASConflictException expected) {
                equal(client.get(key), Optional.of(bytes("3")));
            }
        });
        check("raw: a large value", () -> {
            byte[] value = new byte[5 << 20];
            Arrays.fill(value, (byte) 7);
            client.put(key, ByteString.copyFrom(value));
            equal(client.get(key).orElseThrow().size(), value.length);
        });
    }

    private static ConcreteBackOffer backOff() {
        return ConcreteBackOffer.newCustomBackOff(20_000);
    }

    /** Writes {@code key=value} pairs in a transaction; the first key is the primary. */
    private static void write(TiSession session, long start, String... pairs) throws Exception {
        List<byte[][]> split = Stream.of(pairs)
                .map(pair -> pair.split("="))
                .map(pair -> new byte[][] {pair[0].getBytes(), pair[1].getBytes()})
                .toList();
        byte[] primary = split.get(0)[0];
        List<byte[][]> others = split.subList(1, split.size());
        try (TwoPhaseCommitter committer = new TwoPhaseCommitter(session, start)) {
            committer.prewritePrimaryKey(backOff(), primary, split.get(0)[1]);
            Iterator<BytePairWrapper> written =
                    others.stream().map(pair -> new BytePairWrapper(pair[0], pair[1])).iterator();
            committer.prewriteSecondaryKeys(primary, written, 20_000);
            long commit = session.getTimestamp().getVersion();
            committer.commitPrimaryKey(backOff(), primary, commit);
            Iterator<ByteWrapper> committed =
                    others.stream().map(pair -> new ByteWrapper(pair[0])).iterator();
            committer.commitSecondaryKeys(committed, commit, 20_000);
        }
    }

    private static void transactions(TiSession session, KVClient client) {
        check("txn: committed writes are visible, and scanned in order", () -> {
            write(session, now(session), "txn/b=2", "txn/a=1", "txn/c=3");
            long ts = now(session);
            equal(client.get(bytes("txn/b"), ts), bytes("2"));
            List<KvPair> found = client.batchGet(backOff(), keys("txn/c txn/none txn/a"), ts);
            equal(texts(found), List.of("txn/a=1", "txn/c=3"));
            equal(texts(client.scan(bytes("txn/a"), bytes("txn/c"), ts)),
                    List.of("txn/a=1", "txn/b=2"));
        });
        check("txn: a snapshot never changes", () -> {
            long before = now(session);
            write(session, now(session), "txn/a=new");
            equal(client.get(bytes("txn/a"), before), bytes("1"));
            equal(client.get(bytes("txn/a"), now(session)), bytes("new"));
        });
        check("txn: of two concurrent writers of a key, one fails", () -> {
            long first = now(session);
            write(session, now(session), "txn/k=second");
            try (TwoPhaseCommitter committer = new TwoPhaseCommitter(session, first)) {
                // The client retries until its backoff is exhausted.
                ConcreteBackOffer soon = ConcreteBackOffer.newCustomBackOff(100);
                committer.prewritePrimaryKey(soon, "txn/k".getBytes(), "first".getBytes());
                throw new AssertionError("both writes succeeded");
            } catch (TiBatchWriteException expected) {
                equal(client.get(bytes("txn/k"), now(session)), bytes("second"));
            }
        });
        check("txn: a reader resolves an abandoned lock", () -> {
            long start = now(session);
            try (TwoPhaseCommitter committer = new TwoPhaseCommitter(session, start, 100)) {
                committer.prewritePrimaryKey(backOff(), "txn/k".getBytes(), "left".getBytes());
            }
            equal(client.get(bytes("txn/k"), now(session)), bytes("second"));
        });
    }

    /** A new session loads all regions, and the keys of these have the same first eight bytes. */
    private static void scanAfterSplits(String address, TiConfiguration configuration)
            throws Exception {
        Process split = new ProcessBuilder(System.getenv("KIVA_BIN"), "ctl", "--timeout", "60",
                "--schedulers", address, "region", "split", "regions/b", "regions/d").start();
        equal(split.waitFor(), 0);
        try (TiSession session = TiSession.create(configuration)) {
            RawKVClient client = session.createRawClient();
            List<ByteString> keys = keys("regions/a regions/b regions/c regions/d regions/e");
            try (TiSession other = TiSession.create(configuration)) {
                RawKVClient writer = other.createRawClient();
                keys.forEach(key -> writer.put(key, key));
            }
            equal(client.scanPrefix(bytes("regions/")).stream().map(KvPair::getKey).toList(), keys);
        }
    }

    private static long now(TiSession session) {
        return session.getTimestamp().getVersion();
    }

    public static void main(String[] args) throws Exception {
        new Timer(true).schedule(new TimerTask() {
            @Override
            public void run() {
                System.out.println("java: timed out after " + passed + " passed, " + failed + " failed");
                Runtime.getRuntime().halt(1);
            }
        }, TIMEOUT_MS);
        String address = System.getenv("PD_ADDRS");
        TiConfiguration rawKeys = TiConfiguration.createRawDefault(address);
        rawKeys.setEnableAtomicForCAS(true);
        // Test machines are slow.
        rawKeys.setTimeout(5_000);
        rawKeys.setRawKVBatchWriteTimeoutInMS(20_000);
        rawKeys.setRawKVBatchReadTimeoutInMS(20_000);
        rawKeys.setRawKVWriteTimeoutInMS(20_000);
        rawKeys.setRawKVReadTimeoutInMS(20_000);
        TiConfiguration transactions = TiConfiguration.createDefault(address);
        if (System.getenv("KIVA_CA_PATH") != null) {
            for (TiConfiguration configuration : List.of(rawKeys, transactions)) {
                configuration.setTlsEnable(true);
                // The default of a call is too short to encrypt megabytes in a new JVM.
                configuration.setTimeout(5_000);
                configuration.setTrustCertCollectionFile(System.getenv("KIVA_CA_PATH"));
                configuration.setKeyCertChainFile(System.getenv("KIVA_CERT_PATH"));
                configuration.setKeyFile(System.getenv("KIVA_KEY_PATH"));
            }
        }
        try (TiSession rawSession = TiSession.create(rawKeys);
                TiSession session = TiSession.create(transactions);
                KVClient client = session.createKVClient()) {
            RawKVClient raw = rawSession.createRawClient();
            raw(raw);
            transactions(session, client);
            check("raw and transactional keys are separate", () -> {
                raw.put(bytes("both/k"), bytes("raw"));
                write(session, now(session), "both/k=txn", "both/t=txn");
                equal(texts(raw.scanPrefix(bytes("both/"))), List.of("both/k=raw"));
                raw.deletePrefix(bytes("both/"));
                equal(client.get(bytes("both/k"), now(session)), bytes("txn"));
                equal(client.get(bytes("both/t"), now(session)), bytes("txn"));
            });
        }
        check("raw: a new session scans all regions", () -> scanAfterSplits(address, rawKeys));
        System.out.println("java: " + passed + " passed, " + failed + " failed");
        // Threads of the client would keep the process alive.
        System.exit(failed == 0 ? 0 : 1);
    }
}
