package logcluster

import (
	"bytes"
	"encoding"
	"encoding/json"
	"errors"
	"math"
	"reflect"
	"regexp"
	"strconv"
	"strings"
)

const (
	maxSafeInteger = 1<<53 - 1 // up to here, a float64 holds every integer
	unsafeDigits   = 16        // the fewest digits of a larger one
)

var stringOrNumber = regexp.MustCompile(`"(?:[^"\\]|\\.)*"|-?\d[\d.eE+-]*`)

// decodeJSON is like json.Unmarshal, but never rounds an integer beyond maxSafeInteger.
func decodeJSON[T any](data []byte) (value T, err error) {
	if !hasLongNumber(data) || !json.Valid(data) {
		err = json.Unmarshal(data, &value)
		return value, err
	}
	value, floats, err := decodeExactly[T](data)
	if err != nil || floats == 0 {
		return value, err
	}
	// A float came from an integer that it cannot hold if it disappears with such integers.
	zeroed := stringOrNumber.ReplaceAllFunc(data, func(token []byte) []byte {
		if isRounded(string(token)) {
			return []byte("0")
		}
		return token
	})
	if _, remaining, err := decodeExactly[T](zeroed); err == nil && remaining < floats {
		return *new(T), errors.New("a float field would round a large integer; declare it as int64, uint64 or json.Number")
	}
	return value, nil
}

// hasLongNumber may be wrong only in saying yes.
func hasLongNumber(data []byte) bool {
	digits, isFraction := 0, false
	for _, c := range data {
		if c < '0' || c > '9' {
			digits, isFraction = 0, c == '.'
		} else if digits++; digits == unsafeDigits && !isFraction {
			return true
		}
	}
	return false
}

// decodeExactly also returns how many floats in the value are beyond maxSafeInteger.
func decodeExactly[T any](data []byte) (value T, floats int, err error) {
	decoder := json.NewDecoder(bytes.NewReader(data))
	decoder.UseNumber()
	if err = decoder.Decode(&value); err != nil {
		return value, 0, err
	}
	var walk numberWalk
	walk.visit(reflect.ValueOf(&value).Elem())
	return value, walk.floats, walk.err
}

// A numberWalk turns each json.Number in an interface into a float64, unless it is a large integer.
type numberWalk struct {
	floats int
	err    error
}

func (w *numberWalk) visit(v reflect.Value) {
	if v.CanAddr() && v.CanInterface() {
		switch v.Addr().Interface().(type) {
		case json.Unmarshaler, encoding.TextUnmarshaler:
			return // its contents are its own, and may be shared or cyclic
		}
	}
	switch v.Kind() {
	case reflect.Float32, reflect.Float64:
		if math.Abs(v.Float()) > maxSafeInteger {
			w.floats++
		}
	case reflect.Interface:
		if number, ok := v.Interface().(json.Number); !ok {
			w.visit(v.Elem())
		} else if float, err := number.Float64(); !isInteger(string(number)) || math.Abs(float) <= maxSafeInteger {
			w.err = errors.Join(w.err, err)
			v.Set(reflect.ValueOf(float))
		}
	case reflect.Pointer:
		w.visit(v.Elem())
	case reflect.Struct:
		for field, item := range v.Fields() {
			if field.IsExported() || field.Anonymous && item.Kind() == reflect.Struct {
				w.visit(item)
			}
		}
	case reflect.Slice, reflect.Array:
		for i := range v.Len() {
			w.visit(v.Index(i))
		}
	case reflect.Map:
		item := reflect.New(v.Type().Elem()).Elem() // the map's own values cannot be set
		for entry := v.MapRange(); entry.Next(); {
			item.SetIterValue(entry)
			w.visit(item)
			v.SetMapIndex(entry.Key(), item)
		}
	}
}

func isInteger(token string) bool { return !strings.ContainsAny(token, `".eE`) }

// isRounded reports whether the token is an integer that is neither the value of a float64 nor its
// shortest digits padded with zeros, which is how Go and JavaScript write large floats.
func isRounded(token string) bool {
	if len(token) < unsafeDigits || !isInteger(token) {
		return false
	}
	float, err := strconv.ParseFloat(token, 64)
	return err == nil && token != strconv.FormatFloat(float, 'f', -1, 64) && token != strconv.FormatFloat(float, 'f', 0, 64)
}
