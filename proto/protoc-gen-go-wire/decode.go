package main

import (
	"google.golang.org/protobuf/compiler/protogen"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// emitRead emits a decoder for the bytes that writeWire produces. The decoder gives up on most other input.
func (g generator) emitRead(m *protogen.Message) {
	g.P()
	g.P("func (x *", m.GoIdent, ") readWire(r reader) {")
	g.P("for len(r.b) > 0 {")
	g.P("switch r.varint() {")
	for _, f := range m.Fields {
		g.P("case ", protowire.EncodeTag(f.Desc.Number(), wireType(f)), ":")
		switch x := "x." + f.GoName; {
		case inOneof(f):
			g.P("r.require(x.", f.Oneof.GoName, " == nil)")
			g.P("x.", f.Oneof.GoName, " = &", f.GoIdent, "{", g.readExpr(f), "}")
		case f.Desc.IsMap():
			g.P("r.mapEntry(&", x, ")")
		case f.Desc.IsPacked():
			g.P("for r := r.nested(); len(r.b) > 0; { ", x, " = append(", x, ", ", g.readExpr(f), ") }")
		case f.Desc.IsList():
			g.P(x, " = append(", x, ", ", g.readExpr(f), ")")
		case f.Message != nil: // a second occurrence would have to be merged
			g.P("r.require(", x, " == nil)")
			g.P(x, " = ", g.readExpr(f))
		case f.Desc.HasPresence():
			g.P(x, " = new(", g.readExpr(f), ")")
		default:
			g.P(x, " = ", g.readExpr(f))
		}
	}
	g.P("default: r.require(false)")
	g.P("}}}")
}

func (g generator) readExpr(f *protogen.Field) string {
	switch kind := f.Desc.Kind(); {
	case isTimestamp(f):
		return "r.timestamp()"
	case kind == protoreflect.MessageKind:
		return "readInto(new(" + g.QualifiedGoIdent(f.Message.GoIdent) + "), r.nested())"
	case kind == protoreflect.EnumKind:
		return g.QualifiedGoIdent(f.Enum.GoIdent) + "(r.varint())"
	case kind == protoreflect.BoolKind:
		return "r.varint() != 0"
	case kind == protoreflect.StringKind, kind == protoreflect.BytesKind:
		return "r." + kind.String() + "()"
	default:
		return kind.String() + "(r.varint())"
	}
}
