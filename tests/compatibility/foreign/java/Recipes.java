import java.io.IOException;
import java.util.List;
import java.util.NoSuchElementException;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import org.apache.zookeeper.CreateMode;
import org.apache.zookeeper.ZooDefs.Ids;
import org.apache.zookeeper.ZooKeeper;
import org.apache.zookeeper.recipes.leader.LeaderElectionSupport;
import org.apache.zookeeper.recipes.lock.LockListener;
import org.apache.zookeeper.recipes.lock.WriteLock;
import org.apache.zookeeper.recipes.queue.DistributedQueue;

/** The recipes that come with ZooKeeper, each with two contenders. */
public final class Recipes {
    private static final int SESSION_MS = 30_000;
    private static final int WAIT_TIMEOUT_SECONDS = 15;

    public static void main(String[] arguments) throws Exception {
        try (Person ann = new Person("ann", arguments[0]);
                Person bob = new Person("bob", arguments[0])) {
            lock(ann, bob);
            election(ann, bob);
            queue(ann, bob);
        }
    }

    private static void lock(Person ann, Person bob) throws Exception {
        WriteLock anns = new WriteLock(ann.client, "/lock", Ids.OPEN_ACL_UNSAFE, ann);
        WriteLock bobs = new WriteLock(bob.client, "/lock", Ids.OPEN_ACL_UNSAFE, bob);
        System.out.println("ann locks at once: " + anns.lock());
        ann.tellUntil("has the lock");
        System.out.println("bob locks at once: " + bobs.lock());
        System.out.println("in line: " + ann.client.getChildren("/lock", false).size());
        anns.unlock();
        ann.tellUntil("had the lock");
        bob.tellUntil("has the lock");
        System.out.println("it is ann's: " + anns.isOwner() + ", bob's: " + bobs.isOwner());
        bobs.unlock();
        bob.tellUntil("had the lock");
        ann.client.delete("/lock", -1);
    }

    private static void election(Person ann, Person bob) throws Exception {
        ann.client.create("/election", new byte[0], Ids.OPEN_ACL_UNSAFE, CreateMode.PERSISTENT);
        LeaderElectionSupport anns = candidacy(ann);
        LeaderElectionSupport bobs = candidacy(bob);
        anns.start();
        ann.tellUntil("ELECTED_COMPLETE");
        bobs.start();
        bob.tellUntil("READY_COMPLETE");
        System.out.println("bob's leader: " + bobs.getLeaderHostName());
        anns.stop();
        ann.tellUntil("STOP_COMPLETE");
        bob.tellUntil("ELECTED_COMPLETE");
        System.out.println("ann's leader: " + anns.getLeaderHostName());
        bobs.stop();
        bob.tellUntil("STOP_COMPLETE");
        System.out.println("bob's leader: " + bobs.getLeaderHostName());
        ann.client.delete("/election", -1);
    }

    private static LeaderElectionSupport candidacy(Person person) {
        LeaderElectionSupport candidacy = new LeaderElectionSupport();
        candidacy.setZooKeeper(person.client);
        candidacy.setHostName(person.name);
        candidacy.setRootNodeName("/election");
        candidacy.addListener(event -> person.heard.add(event.name()));
        return candidacy;
    }

    private static void queue(Person ann, Person bob) throws Exception {
        DistributedQueue anns = new DistributedQueue(ann.client, "/queue", null);
        DistributedQueue bobs = new DistributedQueue(bob.client, "/queue", null);
        for (String item : List.of("one", "two", "three")) {
            System.out.println("ann offers " + item + ": " + anns.offer(item.getBytes()));
        }
        System.out.println("bob peeks: " + new String(bobs.peek()));
        System.out.println("bob polls: " + new String(bobs.poll()));
        System.out.println("bob removes: " + new String(bobs.remove()));
        System.out.println("ann takes: " + new String(anns.take()));
        System.out.println("ann polls: " + anns.poll());
        try {
            anns.element();
        } catch (NoSuchElementException error) {
            System.out.println("ann finds no element");
        }
        Thread taker = new Thread(() -> {
            try {
                bob.heard.add("takes " + new String(bobs.take()));
            } catch (Exception error) {
                bob.heard.add(error.toString());
            }
        });
        taker.start();
        anns.offer("four".getBytes());
        bob.tellUntil("takes four");
        taker.join();
        ann.client.delete("/queue", -1);
    }

    /** Keeps events of listeners until the main thread prints them, so that the order of lines is fixed. */
    private static final class Person implements AutoCloseable, LockListener {
        final String name;
        final ZooKeeper client;
        final BlockingQueue<String> heard = new LinkedBlockingQueue<>();

        Person(String name, String server) throws IOException {
            this.name = name;
            this.client = new ZooKeeper(server, SESSION_MS, event -> {});
        }

        void tellUntil(String last) throws InterruptedException {
            String event;
            do {
                event = heard.poll(WAIT_TIMEOUT_SECONDS, TimeUnit.SECONDS);
                System.out.println(name + ": " + event);
            } while (event != null && !event.equals(last));
        }

        @Override
        public void lockAcquired() {
            heard.add("has the lock");
        }

        @Override
        public void lockReleased() {
            heard.add("had the lock");
        }

        @Override
        public void close() throws InterruptedException {
            client.close();
        }
    }
}
