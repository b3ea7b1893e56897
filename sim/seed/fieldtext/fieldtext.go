// Package fieldtext writes protobuf messages and structs as pairs of the form name=value, and reads them
// back. Transcripts use that form.
//
// Only differences from a base value are written, so that the relevant fields stand out:
//
//	vcpus=2 require.rack=a boot.disks.0.name=data -health
//
// A leading minus clears a field of the base.
package fieldtext

import (
	"fmt"
	"net/url"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// FromMessage returns the fields in which m differs from base. Protobuf's text format is
// unsuitable, because it deliberately differs between processes.
func FromMessage(m, base proto.Message) []string {
	return formatFields("", m.ProtoReflect(), base.ProtoReflect())
}

func formatFields(path string, m, base protoreflect.Message) (pairs []string) {
	fields := m.Descriptor().Fields()
	for i := range fields.Len() {
		f := fields.Get(i)
		name := path + string(f.Name())
		if sameField(f, m, base) {
			continue
		}
		many := f.IsMap() || f.IsList()
		if many && base.Has(f) || !m.Has(f) {
			pairs = append(pairs, "-"+name)
		}
		switch v := m.Get(f); {
		case !m.Has(f):
		case f.IsMap():
			pairs = append(pairs, formatMap(name, f, v.Map())...)
		case f.IsList():
			for i := range v.List().Len() {
				pairs = append(pairs, formatValue(fmt.Sprintf("%s.%d", name, i), f, v.List().Get(i), v.List().NewElement())...)
			}
		default:
			pairs = append(pairs, formatValue(name, f, v, base.Get(f))...)
		}
	}
	return pairs
}

// formatMap returns the entries of a map, sorted.
func formatMap(name string, f protoreflect.FieldDescriptor, m protoreflect.Map) (pairs []string) {
	m.Range(func(k protoreflect.MapKey, v protoreflect.Value) bool {
		pairs = append(pairs, formatValue(name+"."+escape(k.String()), f.MapValue(), v, m.NewValue())...)
		return true
	})
	slices.Sort(pairs)
	return pairs
}

func formatValue(name string, f protoreflect.FieldDescriptor, v, base protoreflect.Value) []string {
	if f.Kind() != protoreflect.MessageKind {
		return []string{name + "=" + formatScalar(f, v)}
	}
	if pairs := formatFields(name+".", v.Message(), base.Message()); len(pairs) > 0 {
		return pairs
	}
	return []string{name + "="} // set, but empty
}

func sameField(f protoreflect.FieldDescriptor, m, base protoreflect.Message) bool {
	return m.Has(f) == base.Has(f) && m.Get(f).Equal(base.Get(f))
}

func formatScalar(f protoreflect.FieldDescriptor, v protoreflect.Value) string {
	if f.Kind() == protoreflect.EnumKind {
		if value := f.Enum().Values().ByNumber(v.Enum()); value != nil {
			return strings.TrimPrefix(string(value.Name()), enumPrefix(f.Enum()))
		}
		return strconv.Itoa(int(v.Enum()))
	}
	if f.Kind() == protoreflect.BytesKind {
		return escape(string(v.Bytes()))
	}
	return escape(fmt.Sprint(v.Interface()))
}

// escape makes one word of a text; url.PathUnescape reads it back.
func escape(s string) string {
	var b strings.Builder
	for i := range len(s) {
		switch c := s[i]; {
		case c >= 'a' && c <= 'z', c >= 'A' && c <= 'Z', c >= '0' && c <= '9', strings.IndexByte("-_/:,@{};", c) >= 0:
			b.WriteByte(c)
		default:
			fmt.Fprintf(&b, "%%%02X", c)
		}
	}
	return b.String()
}

// enumPrefix is what every value of an enum begins with: RESTART_POLICY_.
func enumPrefix(e protoreflect.EnumDescriptor) string {
	prefix, _ := strings.CutSuffix(string(e.Values().Get(0).Name()), "UNSPECIFIED")
	return prefix
}

// SetMessage applies words to m, which must be a copy of their base.
func SetMessage(m proto.Message, pairs []string) error {
	for _, pair := range pairs {
		if err := setField(m.ProtoReflect(), pair); err != nil {
			return fmt.Errorf("%s: %w", pair, err)
		}
	}
	return nil
}

func setField(m protoreflect.Message, pair string) error {
	path, value, set := strings.Cut(pair, "=")
	path, cleared := strings.CutPrefix(path, "-")
	if set == cleared {
		return fmt.Errorf("want name=value, or -name")
	}
	first, rest, nested := strings.Cut(path, ".")
	f := m.Descriptor().Fields().ByName(protoreflect.Name(first))
	switch {
	case f == nil:
		return fmt.Errorf("%s has no %s", m.Descriptor().Name(), first)
	case nested && f.IsMap():
		return setMap(m.Mutable(f).Map(), f, rest, value)
	case nested && f.IsList():
		return setList(m.Mutable(f).List(), f, rest, value, cleared)
	case nested && f.Kind() == protoreflect.MessageKind:
		return setField(m.Mutable(f).Message(), joinPair(rest, value, cleared))
	case nested || !cleared && (f.IsMap() || f.IsList()):
		return fmt.Errorf("%s is not that deep", first)
	case cleared:
		m.Clear(f)
		return nil
	case f.Kind() == protoreflect.MessageKind:
		m.Mutable(f)
		return nil
	}
	v, err := parseScalar(f, value)
	if err == nil {
		m.Set(f, v)
	}
	return err
}

func joinPair(path, value string, cleared bool) string {
	if cleared {
		return "-" + path
	}
	return path + "=" + value
}

func setMap(m protoreflect.Map, f protoreflect.FieldDescriptor, key, value string) error {
	if f.MapKey().Kind() != protoreflect.StringKind || f.MapValue().Kind() == protoreflect.MessageKind {
		return fmt.Errorf("maps of that kind have no words")
	}
	k, err := url.PathUnescape(key)
	if err != nil {
		return err
	}
	v, err := parseScalar(f.MapValue(), value)
	if err == nil {
		m.Set(protoreflect.ValueOfString(k).MapKey(), v)
	}
	return err
}

func setList(l protoreflect.List, f protoreflect.FieldDescriptor, path, value string, cleared bool) error {
	index, rest, nested := strings.Cut(path, ".")
	i, err := strconv.Atoi(index)
	if err != nil || i < 0 || i > l.Len() {
		return fmt.Errorf("%s comes after %d others", index, l.Len())
	}
	if f.Kind() != protoreflect.MessageKind {
		v, err := parseScalar(f, value)
		if err == nil {
			l.Append(v)
		}
		return err
	}
	if i == l.Len() {
		l.AppendMutable()
	}
	if !nested {
		return nil
	}
	return setField(l.Get(i).Message(), joinPair(rest, value, cleared))
}

func parseScalar(f protoreflect.FieldDescriptor, text string) (protoreflect.Value, error) {
	switch f.Kind() {
	case protoreflect.EnumKind:
		if v := f.Enum().Values().ByName(protoreflect.Name(enumPrefix(f.Enum()) + text)); v != nil {
			return protoreflect.ValueOfEnum(v.Number()), nil
		}
		n, err := strconv.ParseInt(text, 10, 32)
		return protoreflect.ValueOfEnum(protoreflect.EnumNumber(n)), err
	case protoreflect.BoolKind:
		b, err := strconv.ParseBool(text)
		return protoreflect.ValueOfBool(b), err
	case protoreflect.StringKind:
		s, err := url.PathUnescape(text)
		return protoreflect.ValueOfString(s), err
	case protoreflect.BytesKind:
		s, err := url.PathUnescape(text)
		return protoreflect.ValueOfBytes([]byte(s)), err
	case protoreflect.Uint32Kind, protoreflect.Fixed32Kind:
		n, err := strconv.ParseUint(text, 10, 32)
		return protoreflect.ValueOfUint32(uint32(n)), err
	case protoreflect.Uint64Kind, protoreflect.Fixed64Kind:
		n, err := strconv.ParseUint(text, 10, 64)
		return protoreflect.ValueOfUint64(n), err
	case protoreflect.Int32Kind, protoreflect.Sint32Kind:
		n, err := strconv.ParseInt(text, 10, 32)
		return protoreflect.ValueOfInt32(int32(n)), err
	case protoreflect.Int64Kind, protoreflect.Sint64Kind:
		n, err := strconv.ParseInt(text, 10, 64)
		return protoreflect.ValueOfInt64(n), err
	}
	return protoreflect.Value{}, fmt.Errorf("fields of kind %v have no words", f.Kind())
}

// FromStruct returns the scalar fields in which the struct x differs from base, except those in
// leftOut.
func FromStruct(x, base any, leftOut ...string) (pairs []string) {
	v := reflect.ValueOf(x)
	b := reflect.ValueOf(base)
	for _, f := range reflect.VisibleFields(v.Type()) {
		value := v.FieldByIndex(f.Index)
		if isScalar(value) && !value.Equal(b.FieldByIndex(f.Index)) && !slices.Contains(leftOut, f.Name) {
			pairs = append(pairs, fmt.Sprintf("%s=%v", strings.ToLower(f.Name), value.Interface()))
		}
	}
	return pairs
}

func isScalar(v reflect.Value) bool {
	switch v.Kind() {
	case reflect.Bool, reflect.Int, reflect.Int64, reflect.Uint64, reflect.Float64, reflect.String:
		return true
	}
	return false
}

// SetStruct applies words to the struct that x points to.
func SetStruct(x any, pairs []string) error {
	v := reflect.ValueOf(x).Elem()
	for _, pair := range pairs {
		name, text, _ := strings.Cut(pair, "=")
		f := v.FieldByNameFunc(func(s string) bool { return strings.EqualFold(s, name) })
		if !f.IsValid() || !isScalar(f) {
			return fmt.Errorf("%s: there is no %s", pair, name)
		}
		if err := setSimple(f, text); err != nil {
			return fmt.Errorf("%s: %w", pair, err)
		}
	}
	return nil
}

func setSimple(f reflect.Value, text string) error {
	switch f.Interface().(type) {
	case time.Duration:
		d, err := time.ParseDuration(text)
		f.SetInt(int64(d))
		return err
	case int, int64:
		n, err := strconv.ParseInt(text, 10, 64)
		f.SetInt(n)
		return err
	case uint64:
		n, err := strconv.ParseUint(text, 10, 64)
		f.SetUint(n)
		return err
	case float64:
		x, err := strconv.ParseFloat(text, 64)
		f.SetFloat(x)
		return err
	case bool:
		b, err := strconv.ParseBool(text)
		f.SetBool(b)
		return err
	case string:
		f.SetString(text)
		return nil
	}
	return fmt.Errorf("fields of type %s have no words", f.Type())
}
