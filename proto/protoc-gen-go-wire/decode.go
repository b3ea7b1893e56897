package main

import (
	"google.golang.org/protobuf/compiler/protogen"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// emitRead emits a decoder for the bytes that WriteWire produces. The decoder gives up on most other input.
func (g generator) emitRead(m *protogen.Message) {
	g.P()
	g.P("func (x *", m.GoIdent, ") ReadWire(r wire.Reader) {")
	g.P("for r.More() {")
	g.P("switch r.Varint() {")
	for _, f := range m.Fields {
		g.P("case ", protowire.EncodeTag(f.Desc.Number(), wireType(f)), ":")
		g.emitReadField(f)
	}
	g.P("default: r.Require(false)")
	g.P("}}}")
}

// emitReadField emits the code that reads one occurrence of a field, after its tag.
func (g generator) emitReadField(f *protogen.Field) {
	switch x := "x." + f.GoName; {
	case inOneof(f):
		g.P("r.Require(x.", f.Oneof.GoName, " == nil)")
		g.P("x.", f.Oneof.GoName, " = &", f.GoIdent, "{", g.readExpr(f), "}")
	case f.Desc.IsMap():
		g.P("r.MapEntry(&", x, ")")
	case f.Desc.IsPacked():
		g.P("for r := r.Nested(); r.More(); { ", x, " = append(", x, ", ", g.readExpr(f), ") }")
	case f.Desc.IsList():
		g.P(x, " = append(", x, ", ", g.readExpr(f), ")")
	case f.Message != nil: // a second occurrence would have to be merged
		g.P("r.Require(", x, " == nil)")
		g.P(x, " = ", g.readExpr(f))
	case f.Desc.HasPresence():
		g.P(x, " = new(", g.readExpr(f), ")")
	default:
		g.P(x, " = ", g.readExpr(f))
	}
}

// readExpr returns the Go expression that reads one value of a field.
func (g generator) readExpr(f *protogen.Field) string {
	switch kind := f.Desc.Kind(); {
	case isTime(f):
		return "r." + f.Message.GoIdent.GoName + "()"
	case kind == protoreflect.MessageKind:
		return "wire.ReadInto(new(" + g.QualifiedGoIdent(f.Message.GoIdent) + "), r.Nested())"
	case kind == protoreflect.EnumKind:
		return g.QualifiedGoIdent(f.Enum.GoIdent) + "(r.Varint())"
	case kind == protoreflect.BoolKind:
		return "r.Varint() != 0"
	case kind == protoreflect.StringKind:
		return "r.Text()"
	case kind == protoreflect.BytesKind:
		return "r.Bytes()"
	default:
		return kind.String() + "(r.Varint())" // the integer kinds have the names of their Go types
	}
}
