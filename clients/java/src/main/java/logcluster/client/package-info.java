/**
 * The logcluster client for Java. Start with {@link logcluster.client.Client}.
 *
 * <p>Failures are reported as {@link logcluster.client.LogClusterException}. To cancel a blocking
 * method, interrupt its thread: it throws {@link java.util.concurrent.CancellationException} and
 * leaves the interrupt flag set. {@code close} ignores interrupts, so that a cancelled task still
 * flushes and commits. Any thread may call it, including a shutdown hook.
 */
package logcluster.client;
