package logcluster.test;

import static logcluster.v1.MessagingServiceGrpc.getSubscribeMethod;
import static org.junit.jupiter.api.Assertions.assertEquals;

import com.google.protobuf.ByteString;
import java.util.Collection;
import java.util.List;
import java.util.function.Predicate;
import java.util.stream.LongStream;
import logcluster.client.AckMode;
import logcluster.client.Codec;
import logcluster.client.Subscription;
import logcluster.v1.Acknowledgement;
import logcluster.v1.EncodedRecords;
import logcluster.v1.PartitionRecords;
import logcluster.v1.SubscribeRequest;
import logcluster.v1.SubscribeResponse;

/** The base of tests that play the broker for a member of a group with one partition. */
abstract class FakeStream extends FakeBroker {
  Subscription<String> subscription;
  Call<SubscribeRequest, SubscribeResponse> stream;
  String pass = "pass";
  private int streams;

  void subscribe(AckMode mode, long... offsets) throws Exception {
    var opening = async(() -> client.subscribe("t", Codec.string(), mode, o -> o.setGroup("g")));
    accept(offsets);
    subscription = opening.get();
  }

  void accept(long... offsets) throws Exception {
    stream = take(getSubscribeMethod());
    streams++;
    deliver(LongStream.of(offsets).mapToObj(offset -> batch(offset, "", bytes("value"))).toList());
  }

  ByteString cursor() {
    return bytes("stream " + streams);
  }

  /** Encodes one short record. An empty key stands for none. */
  static EncodedRecords batch(long offset, String key, ByteString value) {
    var head = new byte[] {0, 0, 0, (byte) (key.isEmpty() ? 1 : 2 * key.length())};
    var body =
        ByteString.copyFrom(head).concat(bytes(key)).concat(sized(value)).concat(bytes("\0"));
    return EncodedRecords.newBuilder()
        .setData(sized(body))
        .setCount(1)
        .setBaseOffset(offset)
        .build();
  }

  private static ByteString sized(ByteString field) {
    return ByteString.copyFrom(new byte[] {(byte) (2 * field.size())}).concat(field);
  }

  void deliver(List<EncodedRecords> batches) {
    var partition = PartitionRecords.newBuilder().setTopic("t").setCursor(cursor()).setPassId(pass);
    partition.addAllBatches(batches);
    stream.rpc.sendMessage(SubscribeResponse.newBuilder().addPartitions(partition).build());
  }

  void recall() {
    stream.rpc.sendMessage(
        SubscribeResponse.newBuilder().setRecall(true).setRecallMs(60_000).build());
  }

  static List<Long> acknowledged(Collection<SubscribeRequest> requests) {
    return requests.stream()
        .flatMap(request -> request.getAcknowledgementsList().stream())
        .map(Acknowledgement::getOffset)
        .toList();
  }

  SubscribeRequest awaitRequest(Predicate<SubscribeRequest> wanted) throws InterruptedException {
    var request = stream.later.take();
    return wanted.test(request) ? request : awaitRequest(wanted);
  }

  Acknowledgement awaitAcknowledgement(long offset) throws InterruptedException {
    return awaitRequest(each -> acknowledged(List.of(each)).contains(offset))
        .getAcknowledgements(0);
  }

  void assertNothingIsReported() throws InterruptedException {
    Thread.sleep(300);
    assertEquals(List.of(), acknowledged(stream.later));
    assertEquals(0, stream.later.stream().filter(SubscribeRequest::getRecalled).count());
  }

  void assertReopensAfter(Long... offsets) throws Exception {
    accept();
    assertEquals(List.of(offsets), acknowledged(List.of(stream.request)));
  }
}
