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

// formatFields returns the pairs for the fields in which m differs from base. Each name begins with prefix.
func formatFields(prefix string, m, base protoreflect.Message) (pairs []string) {
	fields := m.Descriptor().Fields()
	for i := range fields.Len() {
		field := fields.Get(i)
		if !sameField(field, m, base) {
			pairs = append(pairs, formatField(prefix+string(field.Name()), field, m, base)...)
		}
	}
	return pairs
}

// formatField returns the pairs that change a field from its value in base to that in m.
func formatField(name string, field protoreflect.FieldDescriptor, m, base protoreflect.Message) (pairs []string) {
	if !m.Has(field) {
		return []string{"-" + name}
	}

	value := m.Get(field)
	if !isCollection(field) {
		return formatValue(name, field, value, base.Get(field))
	}

	// A map or a list is written in full, so the elements of the base must go first.
	if base.Has(field) {
		pairs = append(pairs, "-"+name)
	}
	if field.IsMap() {
		return append(pairs, formatMap(name, field, value.Map())...)
	}
	return append(pairs, formatList(name, field, value.List())...)
}

func isCollection(field protoreflect.FieldDescriptor) bool { return field.IsMap() || field.IsList() }

func formatList(name string, field protoreflect.FieldDescriptor, list protoreflect.List) (pairs []string) {
	for i := range list.Len() {
		elementName := fmt.Sprintf("%s.%d", name, i)
		pairs = append(pairs, formatValue(elementName, field, list.Get(i), list.NewElement())...)
	}
	return pairs
}

// formatMap returns the entries of a map, sorted.
func formatMap(name string, f protoreflect.FieldDescriptor, m protoreflect.Map) (pairs []string) {
	m.Range(func(k protoreflect.MapKey, v protoreflect.Value) bool {
		entryName := name + "." + escape(k.String())
		pairs = append(pairs, formatValue(entryName, f.MapValue(), v, m.NewValue())...)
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
		if c := s[i]; isPlain(c) {
			b.WriteByte(c)
		} else {
			fmt.Fprintf(&b, "%%%02X", c)
		}
	}
	return b.String()
}

// isPlain reports whether escape leaves a byte unchanged.
func isPlain(c byte) bool {
	switch {
	case 'a' <= c && c <= 'z', 'A' <= c && c <= 'Z', '0' <= c && c <= '9':
		return true
	}
	return strings.IndexByte("-_/:,@{};", c) >= 0
}

// enumPrefix returns what every value of an enum begins with, such as RESTART_POLICY_.
func enumPrefix(e protoreflect.EnumDescriptor) string {
	zeroName := string(e.Values().Get(0).Name())
	return strings.TrimSuffix(zeroName, "UNSPECIFIED")
}

// SetMessage applies pairs to m, which must be a copy of their base.
func SetMessage(m proto.Message, pairs []string) error {
	for _, pair := range pairs {
		if err := setField(m.ProtoReflect(), pair); err != nil {
			return fmt.Errorf("%s: %w", pair, err)
		}
	}
	return nil
}

// setField applies one pair to m.
func setField(m protoreflect.Message, pair string) error {
	path, value, hasValue := strings.Cut(pair, "=")
	path, cleared := strings.CutPrefix(path, "-")
	if hasValue == cleared {
		return fmt.Errorf("want name=value, or -name")
	}

	name, rest, nested := strings.Cut(path, ".")
	field := m.Descriptor().Fields().ByName(protoreflect.Name(name))
	if field == nil {
		return fmt.Errorf("%s has no %s", m.Descriptor().Name(), name)
	}

	if nested {
		switch {
		case field.IsMap():
			return setMap(m.Mutable(field).Map(), field, rest, value)
		case field.IsList():
			return setList(m.Mutable(field).List(), field, rest, value, cleared)
		case field.Kind() == protoreflect.MessageKind:
			return setField(m.Mutable(field).Message(), joinPair(rest, value, cleared))
		}
		return fmt.Errorf("%s is not that deep", name)
	}

	if cleared {
		m.Clear(field)
		return nil
	}
	return setWholeField(m, field, value)
}

// setWholeField applies a pair whose path ends at a field.
func setWholeField(m protoreflect.Message, field protoreflect.FieldDescriptor, text string) error {
	if isCollection(field) {
		return fmt.Errorf("%s is not that deep", field.Name())
	}
	if field.Kind() == protoreflect.MessageKind {
		m.Mutable(field) // set, but empty
		return nil
	}

	value, err := parseScalar(field, text)
	if err != nil {
		return err
	}
	m.Set(field, value)
	return nil
}

func joinPair(path, value string, cleared bool) string {
	if cleared {
		return "-" + path
	}
	return path + "=" + value
}

func setMap(m protoreflect.Map, field protoreflect.FieldDescriptor, key, value string) error {
	if field.MapKey().Kind() != protoreflect.StringKind || field.MapValue().Kind() == protoreflect.MessageKind {
		return fmt.Errorf("maps of that kind have no words")
	}

	k, err := url.PathUnescape(key)
	if err != nil {
		return err
	}
	v, err := parseScalar(field.MapValue(), value)
	if err != nil {
		return err
	}

	m.Set(protoreflect.ValueOfString(k).MapKey(), v)
	return nil
}

func setList(list protoreflect.List, field protoreflect.FieldDescriptor, path, value string, cleared bool) error {
	index, rest, nested := strings.Cut(path, ".")
	i, err := strconv.Atoi(index)
	if err != nil || i < 0 || i > list.Len() {
		return fmt.Errorf("%s comes after %d others", index, list.Len())
	}

	if field.Kind() != protoreflect.MessageKind {
		v, err := parseScalar(field, value)
		if err != nil {
			return err
		}
		list.Append(v)
		return nil
	}

	if i == list.Len() {
		list.AppendMutable()
	}
	if !nested {
		return nil
	}
	return setField(list.Get(i).Message(), joinPair(rest, value, cleared))
}

func parseScalar(field protoreflect.FieldDescriptor, text string) (protoreflect.Value, error) {
	switch field.Kind() {
	case protoreflect.EnumKind:
		if v := field.Enum().Values().ByName(protoreflect.Name(enumPrefix(field.Enum()) + text)); v != nil {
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
	return protoreflect.Value{}, fmt.Errorf("fields of kind %v have no words", field.Kind())
}

// FromStruct returns the scalar fields in which the struct x differs from base, except those in
// leftOut.
func FromStruct(x, base any, leftOut ...string) (pairs []string) {
	values := reflect.ValueOf(x)
	baseValues := reflect.ValueOf(base)
	for _, field := range reflect.VisibleFields(values.Type()) {
		value := values.FieldByIndex(field.Index)
		if !isScalar(value) || slices.Contains(leftOut, field.Name) {
			continue
		}
		if !value.Equal(baseValues.FieldByIndex(field.Index)) {
			pairs = append(pairs, fmt.Sprintf("%s=%v", strings.ToLower(field.Name), value.Interface()))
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

// SetStruct applies pairs to the struct that x points to.
func SetStruct(x any, pairs []string) error {
	v := reflect.ValueOf(x).Elem()
	for _, pair := range pairs {
		name, text, _ := strings.Cut(pair, "=")
		field := v.FieldByNameFunc(func(s string) bool { return strings.EqualFold(s, name) })
		if !field.IsValid() || !isScalar(field) {
			return fmt.Errorf("%s: there is no %s", pair, name)
		}
		if err := setSimple(field, text); err != nil {
			return fmt.Errorf("%s: %w", pair, err)
		}
	}
	return nil
}

func setSimple(field reflect.Value, text string) error {
	switch field.Interface().(type) {
	case time.Duration:
		d, err := time.ParseDuration(text)
		field.SetInt(int64(d))
		return err
	case int, int64:
		n, err := strconv.ParseInt(text, 10, 64)
		field.SetInt(n)
		return err
	case uint64:
		n, err := strconv.ParseUint(text, 10, 64)
		field.SetUint(n)
		return err
	case float64:
		x, err := strconv.ParseFloat(text, 64)
		field.SetFloat(x)
		return err
	case bool:
		b, err := strconv.ParseBool(text)
		field.SetBool(b)
		return err
	case string:
		field.SetString(text)
		return nil
	}
	return fmt.Errorf("fields of type %s have no words", field.Type())
}
