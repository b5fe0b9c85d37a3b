import logcluster.client.Client;
import logcluster.client.Codec;

public class Produce {
  record Order(int id, String customer) {}

  public static void main(String[] args) {
    try (var client = Client.connect(args[0])) {
      var orders = client.producer("orders", Codec.json(Order.class));
      for (int id = 0; id < 10; id++) {
        var order = new Order(id, "customer-" + id % 3);
        orders.send(order.customer(), order);
      }
    } // Closing waits for the orders, and throws if one was not stored.
  }
}
