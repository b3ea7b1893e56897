package main

import (
	"strings"

	"google.golang.org/protobuf/compiler/protogen"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// emitShallowCopy emits ShallowCopy, and CopyInto for a caller that has the memory for the copy.
func (g generator) emitShallowCopy(m *protogen.Message) {
	g.P()
	g.P("func (x *", m.GoIdent, ") ShallowCopy() *", m.GoIdent, " {")
	g.P("if x == nil { return nil }")
	g.P("return x.CopyInto(&", m.GoIdent, "{})")
	g.P("}")

	g.P()
	g.P("func (x *", m.GoIdent, ") CopyInto(y *", m.GoIdent, ") *", m.GoIdent, " {")
	for _, f := range fieldOrder(m) {
		name := f.GoName
		if inOneof(f) {
			name = f.Oneof.GoName
		}
		if f.Desc.IsList() {
			g.P("y.", name, " = wire.CloneList(x.", name, ")")
		} else {
			g.P("y.", name, " = x.", name)
		}
	}
	g.P("y.unknownFields = wire.CloneList(x.unknownFields)")
	g.P("return y")
	g.P("}")
}

// emitDeepCopy emits a method that makes a shallow copy, and then replaces all that it shares.
func (g generator) emitDeepCopy(m *protogen.Message) {
	g.P()
	g.P("func (x *", m.GoIdent, ") DeepCopy() *", m.GoIdent, " {")
	g.P("if x = x.ShallowCopy(); x == nil { return nil }")
	for _, f := range fieldOrder(m) {
		switch x := "x." + f.GoName; {
		case inOneof(f):
			g.P("switch o := x.", f.Oneof.GoName, ".(type) {")
			for _, choice := range f.Oneof.Fields {
				value := cloneExpr(choice, "o."+choice.GoName)
				g.P("case *", choice.GoIdent, ": x.", f.Oneof.GoName, " = &", choice.GoIdent, "{", value, "}")
			}
			g.P("}")
		case cloneExpr(f, x) == x: // a plain value, which the shallow copy has copied
		case f.Desc.IsList():
			g.P("for i, v := range ", x, " { ", x, "[i] = ", cloneExpr(f, "v"), " }")
		default:
			g.P(x, " = ", cloneExpr(f, x))
		}
	}
	g.P("return x")
	g.P("}")
}

// cloneExpr returns the Go expression for a deep copy of x, which is x itself for a plain value.
func cloneExpr(f *protogen.Field, x string) string {
	switch {
	case helperSuffix(f) != "":
		return "wire.Clone" + helperSuffix(f) + "(" + x + ")"
	case f.Message != nil:
		return x + ".DeepCopy()"
	}
	return x
}

func (g generator) emitEqual(m *protogen.Message) {
	g.P()
	g.P("func (x *", m.GoIdent, ") EqualTo(y *", m.GoIdent, ") bool {")
	g.P("if x == y || x == nil || y == nil { return x == y }")

	// Oneofs and lists need statements. All other fields are terms of the final expression.
	var terms []string
	for _, f := range fieldOrder(m) {
		x := "x." + f.GoName
		y := "y." + f.GoName
		switch {
		case inOneof(f):
			g.emitEqualOneof(f.Oneof)
		case f.Desc.IsList():
			g.P("if len(", x, ") != len(", y, ") { return false }")
			g.P("for i, v := range ", x, " { if !(", equalExpr(f, "v", y+"[i]"), ") { return false } }")
		default:
			terms = append(terms, equalExpr(f, x, y))
		}
	}

	terms = append(terms, "wire.EqualList(x.unknownFields, y.unknownFields)")
	g.P("return ", strings.Join(terms, " &&\n"))
	g.P("}")
}

// emitEqualOneof emits the code that returns false if a oneof differs between x and y.
func (g generator) emitEqualOneof(oneof *protogen.Oneof) {
	g.P("switch o := x.", oneof.GoName, ".(type) {")
	for _, choice := range oneof.Fields {
		isEqual := equalExpr(choice, "o."+choice.GoName, "p."+choice.GoName)
		g.P("case *", choice.GoIdent, ":")
		g.P("if p, ok := y.", oneof.GoName, ".(*", choice.GoIdent, "); !ok || !(", isEqual, ") { return false }")
	}
	g.P("default: if y.", oneof.GoName, " != nil { return false }")
	g.P("}")
}

// equalExpr returns the Go expression that compares two values of a field.
func equalExpr(f *protogen.Field, x, y string) string {
	switch {
	case isTime(f):
		return "wire.EqualTime(" + x + ", " + y + ")"
	case helperSuffix(f) != "":
		return "wire.Equal" + helperSuffix(f) + "(" + x + ", " + y + ")"
	case f.Message != nil:
		return x + ".EqualTo(" + y + ")"
	}
	return x + " == " + y
}

// helperSuffix returns the end of the names of the functions that copy and compare a value of the field.
// The result is "" for a plain value, and for a message with generated methods.
func helperSuffix(f *protogen.Field) string {
	switch {
	case f.Desc.IsMap():
		return "Map"
	case isTime(f):
		return f.Message.GoIdent.GoName
	case f.Desc.Kind() == protoreflect.BytesKind:
		return "List"
	case f.Message == nil && f.Desc.HasOptionalKeyword():
		return "Optional"
	}
	return ""
}

// isTime reports whether a field is a wire.Time.
func isTime(f *protogen.Field) bool {
	if f.Message == nil {
		return false
	}
	name := f.Message.Desc.FullName()
	return name == "google.protobuf.Timestamp" || name == "google.protobuf.Duration"
}
