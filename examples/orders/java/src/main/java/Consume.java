import logcluster.client.Client;
import logcluster.client.Codec;

public class Consume {
  record Order(int id, String customer) {}

  public static void main(String[] args) {
    try (var client = Client.connect(args[0])) {
      // On Ctrl-C, finish the current order, commit, and leave the group.
      Runtime.getRuntime().addShutdownHook(new Thread(client::close));
      var orders = client.subscribe("orders", Codec.json(Order.class), o -> o.setGroup("billing"));
      for (var message : orders) {
        var order = message.value();
        System.out.println("order " + order.id() + " for " + order.customer());
      }
    }
  }
}
