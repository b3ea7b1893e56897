package main

import "google.golang.org/protobuf/compiler/protogen"

// emitHasUnknown emits a method that reports whether a message or a nested one has unknown fields.
func (g generator) emitHasUnknown(m *protogen.Message) {
	g.P()
	g.P("func (x *", m.GoIdent, ") HasUnknown() bool {")
	g.P("if x == nil { return false }")
	for _, f := range m.Fields {
		x := "x.Get" + f.GoName + "()"
		switch {
		case f.Message == nil || f.Desc.IsMap(): // the supported maps have only strings
		case f.Desc.IsList():
			g.P("for _, v := range ", x, " { if ", hasUnknownCall(f, "v"), " { return true } }")
		default:
			g.P("if ", hasUnknownCall(f, x), " { return true }")
		}
	}
	g.P("return len(x.unknownFields) > 0")
	g.P("}")
}

func hasUnknownCall(f *protogen.Field, x string) string {
	if isTime(f) {
		return "wire.TimeHasUnknown(" + x + ")"
	}
	return x + ".HasUnknown()"
}
