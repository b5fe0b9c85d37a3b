import { connect, json } from "@logcluster/grpc";

type Order = { id: number; customer: string };

await using client = await connect(process.argv[2]);
const orders = client.producer("orders", json<Order>());
for (let id = 0; id < 10; id++) {
  const customer = `customer-${id % 3}`;
  await orders.send({ id, customer }, { key: customer });
}
