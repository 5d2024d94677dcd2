import java.lang.reflect.Field;
import java.lang.reflect.Method;
import java.util.Arrays;
import java.util.Collections;
import java.util.List;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import org.apache.zookeeper.AddWatchMode;
import org.apache.zookeeper.CreateMode;
import org.apache.zookeeper.KeeperException;
import org.apache.zookeeper.Op;
import org.apache.zookeeper.OpResult;
import org.apache.zookeeper.WatchedEvent;
import org.apache.zookeeper.ZooDefs.Ids;
import org.apache.zookeeper.ZooKeeper;

/** Features without a command in zkCli.sh: transactions, asynchronous requests, sessions that survive a connection. */
public final class Client {
    private static final int SESSION_MS = 30_000;
    private static final int WAIT_TIMEOUT_SECONDS = 15;

    /** Results of callbacks and watchers. Only the main thread prints them, so that the order of lines is fixed. */
    private static final BlockingQueue<String> HEARD = new LinkedBlockingQueue<>();

    public static void main(String[] arguments) throws Exception {
        ZooKeeper client = new ZooKeeper(arguments[0], SESSION_MS, Client::hear);
        tell(1);
        client.create("/j", new byte[0], Ids.OPEN_ACL_UNSAFE, CreateMode.PERSISTENT);
        transactions(client);
        callbacks(client);
        lostConnection(client);
        client.delete("/j", -1);
        client.close();
    }

    private static void transactions(ZooKeeper client) throws Exception {
        Op create = Op.create("/j/a", "one".getBytes(), Ids.OPEN_ACL_UNSAFE, CreateMode.PERSISTENT);
        System.out.println("committed:");
        tell(client.multi(List.of(create, Op.setData("/j/a", "two".getBytes(), 0), Op.check("/j/a", 1))));
        System.out.println("read:");
        tell(client.multi(List.of(Op.getData("/j/a"), Op.getChildren("/j"), Op.getData("/j/missing"))));
        System.out.println("rolled back:");
        try {
            client.multi(List.of(Op.delete("/j/a", -1), create, create, Op.check("/j", 0)));
        } catch (KeeperException error) {
            System.out.println(error.code() + " " + error.getPath());
            tell(error.getResults());
        }
        client.transaction().delete("/j/a", 1).commit();
    }

    private static void callbacks(ZooKeeper client) throws Exception {
        for (int number = 0; number < 3; number++) {
            client.create("/j/s-", null, Ids.OPEN_ACL_UNSAFE, CreateMode.PERSISTENT_SEQUENTIAL,
                    (code, path, context, name) -> HEARD.add(code + " " + name + " " + context), number);
        }
        client.getChildren("/j", true, (code, path, context, names) -> {
            Collections.sort(names);
            HEARD.add(code + " " + names);
        }, null);
        for (int number = 1; number <= 4; number++) {
            client.delete("/j/s-000000000" + number, -1, (code, path, context) -> HEARD.add(code + " " + path), null);
        }
        client.sync("/j", (code, path, context) -> HEARD.add(code + " " + path), null);
        tell(10);
    }

    /** The client reconnects with the same session, and sends its watches again. */
    private static void lostConnection(ZooKeeper client) throws Exception {
        client.create("/j/e", new byte[0], Ids.OPEN_ACL_UNSAFE, CreateMode.EPHEMERAL);
        client.getData("/j/e", true, null);
        client.exists("/j/later", true);
        client.getChildren("/j", true);
        // If a path has watches of two kinds, ZooKeeper 3.8 forgets one (ZOOKEEPER-4466).
        client.addWatch("/j/tree", AddWatchMode.PERSISTENT_RECURSIVE);
        cut(client);
        tell(2);
        System.out.println("still there: " + client.getEphemerals());
        client.create("/j/later", new byte[0], Ids.OPEN_ACL_UNSAFE, CreateMode.PERSISTENT);
        client.setData("/j/e", new byte[1], -1);
        client.delete("/j/e", -1);
        client.delete("/j/later", -1);
        client.create("/j/tree", new byte[0], Ids.OPEN_ACL_UNSAFE, CreateMode.PERSISTENT);
        client.delete("/j/tree", -1);
        tell(5);
    }

    /** Uses a test interface of ZooKeeper, because there is no public one. */
    private static void cut(ZooKeeper client) throws ReflectiveOperationException {
        Object connection = valueOf(ZooKeeper.class, "cnxn", client);
        Object sender = valueOf(connection.getClass(), "sendThread", connection);
        Method closeSocket = sender.getClass().getDeclaredMethod("testableCloseSocket");
        closeSocket.setAccessible(true);
        closeSocket.invoke(sender);
        // Without a request the client would only notice at its next ping.
        client.sync("/", (code, path, context) -> {}, null);
    }

    private static Object valueOf(Class<?> type, String name, Object owner) throws ReflectiveOperationException {
        Field field = type.getDeclaredField(name);
        field.setAccessible(true);
        return field.get(owner);
    }

    private static void tell(List<OpResult> results) {
        for (OpResult result : results) {
            String told = result.getClass().getSimpleName();
            if (result instanceof OpResult.ErrorResult) {
                told += " " + KeeperException.Code.get(((OpResult.ErrorResult) result).getErr());
            } else if (result instanceof OpResult.CreateResult) {
                told += " " + ((OpResult.CreateResult) result).getPath();
            } else if (result instanceof OpResult.SetDataResult) {
                told += " version " + ((OpResult.SetDataResult) result).getStat().getVersion();
            } else if (result instanceof OpResult.GetDataResult) {
                told += " " + Arrays.toString(((OpResult.GetDataResult) result).getData());
            } else if (result instanceof OpResult.GetChildrenResult) {
                told += " " + ((OpResult.GetChildrenResult) result).getChildren();
            }
            System.out.println(told);
        }
    }

    private static void hear(WatchedEvent event) {
        HEARD.add(event.getState() + " " + event.getType() + " " + event.getPath());
    }

    private static void tell(int count) throws InterruptedException {
        for (int number = 0; number < count; number++) {
            System.out.println(HEARD.poll(WAIT_TIMEOUT_SECONDS, TimeUnit.SECONDS));
        }
    }
}
