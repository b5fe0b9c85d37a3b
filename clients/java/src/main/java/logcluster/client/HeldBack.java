package logcluster.client;

import java.util.ArrayDeque;
import java.util.Queue;
import java.util.function.BiConsumer;

/** Finished inputs whose acknowledgements wait for sends. Its owner's monitor guards it. */
final class HeldBack<I> {
  private record Entry<I>(I input, Sends.Window window) {}

  private final Queue<Entry<I>> entries = new ArrayDeque<>();
  private final Signal signal;
  private final BiConsumer<I, Sends.Fault> decided;

  /**
   * @param signal raised when it is time to poll
   * @param decided gets each input with the failure of its sends, or null
   */
  HeldBack(Signal signal, BiConsumer<I, Sends.Fault> decided) {
    this.signal = signal;
    this.decided = decided;
  }

  void add(I input, Sends.Window window) {
    window.close();
    if (window.isDecided(signal)) {
      decided.accept(input, window.release());
    } else {
      entries.add(new Entry<>(input, window));
    }
  }

  /** Decides inputs up to the first that must wait. Sends usually end in order. */
  void pollOldest() {
    while (!entries.isEmpty() && entries.element().window.isDecided(signal)) {
      var entry = entries.remove();
      decided.accept(entry.input, entry.window.release());
    }
  }

  void pollAll() {
    for (int left = entries.size(); left > 0; left--) {
      var entry = entries.remove();
      if (entry.window.isDecided(signal)) {
        decided.accept(entry.input, entry.window.release());
      } else {
        entries.add(entry);
      }
    }
  }

  /** Gives up on all inputs, which stay unacknowledged. */
  void clear(LogClusterException reason) {
    while (!entries.isEmpty()) {
      var entry = entries.remove();
      entry.window.release();
      decided.accept(entry.input, new Sends.Fault(reason, false));
    }
  }

  int size() {
    return entries.size();
  }
}
