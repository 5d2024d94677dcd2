import java.util.concurrent.ArrayBlockingQueue;
import java.util.concurrent.BlockingQueue;
import org.apache.zookeeper.Watcher.Event.KeeperState;
import org.apache.zookeeper.ZooKeeper;
import org.apache.zookeeper.data.ClientInfo;

/** Logs in at HOST:PORT once with each of the given JAAS sections, and prints the SASL identity or "AuthFailed". */
public class Login {
    public static void main(String[] arguments) throws Exception {
        for (int i = 1; i < arguments.length; i++) {
            System.setProperty("zookeeper.sasl.clientconfig", arguments[i]);
            BlockingQueue<KeeperState> states = new ArrayBlockingQueue<>(100);
            ZooKeeper client = new ZooKeeper(arguments[0], 30000, event -> states.offer(event.getState()));
            KeeperState state = states.take();
            while (state == KeeperState.SyncConnected) state = states.take();
            if (state == KeeperState.SaslAuthenticated) {
                for (ClientInfo info : client.whoAmI()) {
                    if (info.getAuthScheme().equals("sasl")) System.out.println("result " + info.getUser());
                }
                client.close();
            } else {
                System.out.println("result AuthFailed");
            }
        }
        System.exit(0);
    }
}
