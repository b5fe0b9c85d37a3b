import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.databind.ObjectMapper;
import com.rabbitmq.client.AMQP;
import com.rabbitmq.client.Channel;
import com.rabbitmq.client.Connection;
import com.rabbitmq.client.ConnectionFactory;
import com.rabbitmq.client.DeliverCallback;
import com.rabbitmq.client.Delivery;
import com.rabbitmq.client.ShutdownSignalException;
import java.io.IOException;
import java.net.URI;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import org.springframework.amqp.AmqpRejectAndDontRequeueException;
import org.springframework.amqp.core.AnonymousQueue;
import org.springframework.amqp.core.BindingBuilder;
import org.springframework.amqp.core.FanoutExchange;
import org.springframework.amqp.core.Message;
import org.springframework.amqp.core.MessageBuilder;
import org.springframework.amqp.core.Queue;
import org.springframework.amqp.core.QueueBuilder;
import org.springframework.amqp.rabbit.connection.CachingConnectionFactory;
import org.springframework.amqp.rabbit.connection.CorrelationData;
import org.springframework.amqp.rabbit.core.RabbitAdmin;
import org.springframework.amqp.rabbit.core.RabbitTemplate;
import org.springframework.amqp.rabbit.listener.SimpleMessageListenerContainer;

/**
 * Uses RabbitMQ's Java client or Spring AMQP as applications do, and prints what it observed as one JSON object.
 *
 * <p>Arguments: the broker's URL, and optionally {@code spring}.
 */
public class Program {
    static final int COUNT = 500;
    static final int TIMEOUT_MS = 60_000;
    static final Map<String, Object> observed = new HashMap<>();

    public static void main(String[] arguments) {
        try {
            if (arguments.length > 1) {
                spring(arguments[0]);
                transactedListener(arguments[0]);
            } else {
                plain(arguments[0]);
            }
            System.out.println(new ObjectMapper().writeValueAsString(observed));
            System.exit(0); // Spring's idle threads would keep the process alive for a minute
        } catch (Exception error) {
            error.printStackTrace();
            System.exit(1);
        }
    }

    static void plain(String url) throws Exception {
        ConnectionFactory factory = new ConnectionFactory();
        factory.setUri(url);
        try (Connection connection = factory.newConnection()) {
            Channel channel = connection.createChannel();
            channel.confirmSelect();
            work(channel);
            returned(channel);
            rejected(channel);
            missingQueue(connection.createChannel());
            reply(channel);
            transaction(connection.createChannel());
        }
    }

    /** Consumes until {@code count} messages have been passed to {@code settle}. */
    static List<Delivery> take(Channel channel, String queue, int count, DeliverCallback settle) throws Exception {
        BlockingQueue<Delivery> arrived = new LinkedBlockingQueue<>();
        String tag = channel.basicConsume(queue, false, (consumer, one) -> arrived.add(one), consumer -> {});
        List<Delivery> deliveries = new ArrayList<>();
        while (deliveries.size() < count) {
            Delivery delivery = arrived.take();
            settle.handle(tag, delivery);
            deliveries.add(delivery);
        }
        channel.basicCancel(tag);
        return deliveries;
    }

    static List<Delivery> take(Channel channel, String queue, int count) throws Exception {
        return take(channel, queue, count, (tag, one) -> channel.basicAck(one.getEnvelope().getDeliveryTag(), false));
    }

    static String text(byte[] body) {
        return new String(body, UTF_8);
    }

    static void work(Channel channel) throws Exception {
        channel.exchangeDeclare("shop", "topic", true);
        channel.queueDeclare("orders", true, false, false, Map.of("x-queue-type", "quorum"));
        channel.queueBind("orders", "shop", "order.*");
        Map<String, Object> headers = Map.of("nested", Map.of("list", List.of(1, "two", true)));
        AMQP.BasicProperties properties = new AMQP.BasicProperties.Builder().deliveryMode(2).headers(headers).build();
        for (int number = 0; number < COUNT; number++) {
            channel.basicPublish("shop", "order.paid", properties, String.valueOf(number).getBytes(UTF_8));
        }
        channel.waitForConfirmsOrDie(TIMEOUT_MS);
        observed.put("waiting", channel.messageCount("orders"));
        channel.basicQos(20);
        List<Delivery> deliveries = take(channel, "orders", COUNT);
        observed.put("bodies", deliveries.stream().map(one -> Integer.valueOf(text(one.getBody()))).toList());
        observed.put("headers", deliveries.get(0).getProperties().getHeaders().toString());
    }

    static void returned(Channel channel) throws Exception {
        CompletableFuture<Integer> code = new CompletableFuture<>();
        channel.addReturnListener(message -> code.complete(message.getReplyCode()));
        channel.basicPublish("shop", "nobody", true, null, new byte[0]);
        observed.put("returned", code.get());
    }

    static void rejected(Channel channel) throws Exception {
        channel.queueDeclare("dead", true, false, false, null);
        channel.queueDeclare(
            "jobs", true, false, false, Map.of("x-dead-letter-exchange", "", "x-dead-letter-routing-key", "dead"));
        channel.basicPublish("", "jobs", null, "poison".getBytes(UTF_8));
        List<Delivery> deliveries = take(channel, "jobs", 2, (tag, one) ->
            channel.basicReject(one.getEnvelope().getDeliveryTag(), !one.getEnvelope().isRedeliver()));
        observed.put("redelivered", deliveries.stream().map(one -> one.getEnvelope().isRedeliver()).toList());
        List<?> deaths = (List<?>) take(channel, "dead", 1).get(0).getProperties().getHeaders().get("x-death");
        observe((Map<?, ?>) deaths.get(0));
    }

    static void observe(Map<?, ?> death) {
        observed.put("death", Map.of(
            "queue", death.get("queue").toString(),
            "reason", death.get("reason").toString(),
            "count", (Long) death.get("count"))); // applications cast it like this
    }

    static void missingQueue(Channel channel) {
        try {
            channel.queueDeclarePassive("missing");
        } catch (IOException error) {
            AMQP.Channel.Close close = (AMQP.Channel.Close) ((ShutdownSignalException) error.getCause()).getReason();
            observed.put("missing", close.getReplyCode());
        }
    }

    static void reply(Channel channel) throws Exception {
        channel.queueDeclare("calls", true, false, true, null);
        String replies = channel.queueDeclare().getQueue();
        AMQP.BasicProperties properties = new AMQP.BasicProperties.Builder().replyTo(replies).correlationId("7").build();
        channel.basicPublish("", "calls", properties, "ping".getBytes(UTF_8));
        Delivery call = take(channel, "calls", 1).get(0);
        byte[] body = (text(call.getBody()) + " pong").getBytes(UTF_8);
        channel.basicPublish("", call.getProperties().getReplyTo(), call.getProperties(), body);
        Delivery answer = take(channel, replies, 1).get(0);
        observed.put("reply", answer.getProperties().getCorrelationId() + ": " + text(answer.getBody()));
    }

    static void transaction(Channel channel) throws Exception {
        channel.txSelect();
        channel.basicPublish("", "orders", null, "rolled back".getBytes(UTF_8));
        channel.txRollback();
        channel.basicPublish("", "orders", null, "committed".getBytes(UTF_8));
        channel.txCommit();
        observed.put("transaction", text(channel.basicGet("orders", true).getBody()));
    }

    /** A listener that acknowledges a transfer and books both sides. Its commits fail until the credit has room. */
    static void transactedListener(String url) throws Exception {
        CachingConnectionFactory factory = new CachingConnectionFactory(URI.create(url));
        RabbitAdmin admin = new RabbitAdmin(factory);
        admin.declareQueue(new Queue("transfers"));
        admin.declareQueue(new Queue("debits"));
        admin.declareQueue(
                QueueBuilder.durable("credits").maxLength(1L).overflow(QueueBuilder.Overflow.rejectPublish).build());
        RabbitTemplate template = new RabbitTemplate(factory);
        template.setChannelTransacted(true);
        template.convertAndSend("credits", "earlier");
        template.convertAndSend("transfers", "transfer");

        CountDownLatch attempts = new CountDownLatch(2);
        SimpleMessageListenerContainer container = new SimpleMessageListenerContainer(factory);
        container.setQueueNames("transfers");
        container.setChannelTransacted(true);
        container.setMessageListener(message -> {
            template.convertAndSend("debits", "debit");
            template.convertAndSend("credits", "credit");
            attempts.countDown();
        });
        container.start();
        observed.put("retried", attempts.await(TIMEOUT_MS, TimeUnit.MILLISECONDS));
        template.receive("credits");
        while (admin.getQueueInfo("credits").getMessageCount() == 0) {
            Thread.sleep(50);
        }
        container.stop();
        observed.put("debits", admin.getQueueInfo("debits").getMessageCount());
        observed.put("transfers", admin.getQueueInfo("transfers").getMessageCount());
        factory.destroy();
    }

    static void spring(String url) throws Exception {
        CachingConnectionFactory factory = new CachingConnectionFactory(URI.create(url));
        factory.setPublisherConfirmType(CachingConnectionFactory.ConfirmType.CORRELATED);
        factory.setPublisherReturns(true);
        RabbitTemplate template = new RabbitTemplate(factory);
        template.setMandatory(true);
        template.setReplyTimeout(TIMEOUT_MS);
        RabbitAdmin admin = new RabbitAdmin(factory);
        admin.declareQueue(new Queue("dead"));
        admin.declareQueue(QueueBuilder.durable("calls").deadLetterExchange("").deadLetterRoutingKey("dead").build());

        SimpleMessageListenerContainer server = server(factory, template);
        Message ping = MessageBuilder.withBody("ping".getBytes(UTF_8)).build();
        observed.put("reply", text(template.sendAndReceive("calls", ping).getBody()));
        template.convertAndSend("calls", "poison");
        observe(template.receive("dead", TIMEOUT_MS).getMessageProperties().getXDeathHeader().get(0));

        FanoutExchange news = new FanoutExchange("news");
        admin.declareExchange(news);
        CorrelationData unroutable = new CorrelationData();
        template.convertAndSend("news", "", "unheard", unroutable);
        observed.put("confirmed", unroutable.getFuture().get().isAck());
        observed.put("returned", unroutable.getReturned().getReplyCode());
        Queue anonymous = new AnonymousQueue();
        admin.declareQueue(anonymous);
        admin.declareBinding(BindingBuilder.bind(anonymous).to(news));
        template.convertAndSend("news", "", "heard");
        observed.put("broadcast", template.receiveAndConvert(anonymous.getName(), TIMEOUT_MS));

        server.stop();
        template.stop();
        factory.destroy();
    }

    static SimpleMessageListenerContainer server(CachingConnectionFactory factory, RabbitTemplate template) {
        SimpleMessageListenerContainer container = new SimpleMessageListenerContainer(factory);
        container.setQueueNames("calls");
        container.setMessageListener(message -> {
            String replyTo = message.getMessageProperties().getReplyTo();
            if (replyTo == null) {
                throw new AmqpRejectAndDontRequeueException("not a call");
            }
            observed.put("direct", replyTo.startsWith("amq.rabbitmq.reply-to."));
            byte[] body = (text(message.getBody()) + " pong").getBytes(UTF_8);
            String correlationId = message.getMessageProperties().getCorrelationId();
            template.send("", replyTo, MessageBuilder.withBody(body).setCorrelationId(correlationId).build());
        });
        container.start();
        return container;
    }
}
