package logcluster.client;

import com.fasterxml.jackson.core.JsonParseException;
import com.fasterxml.jackson.core.JsonParser;
import com.fasterxml.jackson.core.JsonToken;
import com.fasterxml.jackson.core.util.JsonParserDelegate;
import java.io.IOException;
import java.math.BigDecimal;
import java.math.MathContext;

/** Refuses to round a large integer for a floating-point field. Jackson checks the other types. */
final class ExactJsonParser extends JsonParserDelegate {
  private static final double MAX_EXACT = 0x1p53;

  ExactJsonParser(JsonParser parser) {
    super(parser);
  }

  @Override
  public double getDoubleValue() throws IOException {
    double value = super.getDoubleValue();
    check(value);
    return value;
  }

  @Override
  public float getFloatValue() throws IOException {
    float value = super.getFloatValue();
    check(value);
    return value;
  }

  private void check(double value) throws IOException {
    if (Math.abs(value) < MAX_EXACT || !hasToken(JsonToken.VALUE_NUMBER_INT)) {
      return;
    }
    // Go and JavaScript write a large float as its first digits, padded with zeros.
    var stored = new BigDecimal(getText()).stripTrailingZeros();
    var digits = new MathContext(stored.precision());
    if (Double.isInfinite(value) || new BigDecimal(value, digits).compareTo(stored) != 0) {
      throw new JsonParseException(
          this, "a floating-point field would round " + getText() + "; declare it as an integer");
    }
  }
}
