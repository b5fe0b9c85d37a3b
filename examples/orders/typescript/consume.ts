import { connect, json } from "@logcluster/grpc";

type Order = { id: number; customer: string };

const stop = new AbortController();
process.once("SIGINT", () => stop.abort());

await using client = await connect(process.argv[2]);
const orders = await client.subscribe("orders", json<Order>(), { group: "billing", signal: stop.signal });
for await (const { value: order } of orders) {
  console.log(`order ${order.id} for ${order.customer}`);
}
