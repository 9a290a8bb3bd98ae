import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.Watch;
import io.etcd.jetcd.lease.LeaseKeepAliveResponse;
import io.etcd.jetcd.options.PutOption;
import io.etcd.jetcd.support.Observers;
import io.grpc.CallOptions;
import io.grpc.Channel;
import io.grpc.ClientCall;
import io.grpc.ClientInterceptor;
import io.grpc.MethodDescriptor;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.Arrays;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executors;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.TimeUnit;

/** The program on jetcd, with its default retries. library_clients.py describes what a program does. */
final class JetcdProgram {
  private static final long INTERVAL_MS = 500;
  private static final long DEADLINE_SECONDS = 5;
  private static final long LEASE_TTL_SECONDS = 10;
  private static final Duration KEEPALIVE = Duration.ofSeconds(10);
  private static final Duration KEEPALIVE_TIMEOUT = Duration.ofSeconds(3);
  private static final ScheduledExecutorService TIMER = Executors.newSingleThreadScheduledExecutor();

  private final String name;
  private final Client client;

  private JetcdProgram(String argument) {
    String[] fields = argument.split(",");
    name = fields[0];
    client = Client.builder()
        .endpoints(Arrays.stream(fields).skip(2).map(endpoint -> "http://" + endpoint).toArray(String[]::new))
        // jetcd has keepalives by default, and null turns them off.
        .keepaliveTime(fields[1].equals("on") ? KEEPALIVE : null)
        .keepaliveTimeout(KEEPALIVE_TIMEOUT)
        .interceptor(new UnaryDeadline())
        .build();
  }

  public static void main(String[] arguments) {
    for (String argument : arguments) {
      JetcdProgram program = new JetcdProgram(argument);
      program.watch();
      program.holdLease();
      program.requestFrom(0);
    }
  }

  private void requestFrom(int number) {
    later(() -> requestFrom(number + 1));
    ByteSequence key = bytes("puts/" + name + "/" + number);
    CompletableFuture<?> response = number % 3 == 0 ? client.getKVClient().get(key) : client.getKVClient().put(key, ByteSequence.EMPTY);
    response.orTimeout(DEADLINE_SECONDS, TimeUnit.SECONDS).whenComplete((result, error) -> report(error == null ? "served" : "failed", error));
  }

  /** jetcd resumes a watch after most errors, and completes it after the others. */
  private void watch() {
    client.getWatchClient().watch(bytes("tick"), Watch.listener(
        response -> response.getEvents().forEach(event -> report("event", null)),
        error -> report("note", error),
        () -> {
          report("watch-ended", null);
          later(this::watch);
        }));
  }

  private void holdLease() {
    client.getLeaseClient().grant(LEASE_TTL_SECONDS)
        .thenCompose(lease -> client.getKVClient()
            .put(bytes("leases/" + name), ByteSequence.EMPTY, PutOption.builder().withLeaseId(lease.getID()).build())
            .thenRun(() -> renew(lease.getID())))
        .exceptionally(error -> {
          report("note", error);
          later(this::holdLease);
          return null;
        });
  }

  private void renew(long lease) {
    client.getLeaseClient().keepAlive(lease, Observers.<LeaseKeepAliveResponse>builder()
        .onNext(response -> report("renewed", null))
        .onError(error -> report("note", error))
        .build());
  }

  private void report(String kind, Throwable error) {
    System.out.println(name + " " + kind + (error == null ? "" : " " + error.toString().replace('\n', ' ')));
  }

  private static void later(Runnable work) {
    TIMER.schedule(work, INTERVAL_MS, TimeUnit.MILLISECONDS);
  }

  private static ByteSequence bytes(String text) {
    return ByteSequence.from(text, StandardCharsets.UTF_8);
  }

  /** Gives each unary call a deadline. The timeout of a future does not cancel its call. */
  private static final class UnaryDeadline implements ClientInterceptor {
    @Override
    public <Q, R> ClientCall<Q, R> interceptCall(MethodDescriptor<Q, R> method, CallOptions options, Channel next) {
      boolean isUnary = method.getType() == MethodDescriptor.MethodType.UNARY;
      return next.newCall(method, isUnary ? options.withDeadlineAfter(DEADLINE_SECONDS, TimeUnit.SECONDS) : options);
    }
  }
}
