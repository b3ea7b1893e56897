package fuzz

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"unicode/utf8"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/blixard/blixard/nixflake"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// FuzzRender checks that no string in a spec can become Nix code. Any spec, valid or not, must
// render with the same structure as its copy with harmless strings.
//
// A real Nix would be too slow here, and is used in the tests of nixflake. The scanner below follows
// Nix's grammar, independently of the escaping code.
func FuzzRender(f *testing.F) {
	for _, s := range []string{
		`{"nixos":{}}`,
		`{"hypervisor":"HYPERVISOR_QEMU","vcpus":2,"nixos":{"init":"''${x}'' \n  '\n","kernel":{"package":"${a}","params":["\"","\\"]}}}`,
		`{"interfaces":[{"tap":{"name":"a\"; b = ","bridge":"''"}},{"user":{}},{}],"nixos":{"disks":[{"mountPoint":"/","sizeBytes":1048576},{"path":"${"}]}}`,
		`{"shares":[{"tag":"$","source":"\n","mountPoint":"\r"}],"nixos":{"modules":[{"inline":"{ }"},{"file":{"digest":"x"}},{"flakePart":"a\".b"}],"flakeModules":["$${"]}}`,
	} {
		spec := &blixardv1.VMSpec{}
		if err := protojson.Unmarshal([]byte(s), spec); err != nil {
			f.Fatal(err)
		}
		b, err := proto.Marshal(spec)
		if err != nil {
			f.Fatal(err)
		}
		f.Add("web", b)
		f.Add(`"; x = ${y}`, b)
	}
	f.Fuzz(func(t *testing.T, name string, b []byte) {
		spec := &blixardv1.VMSpec{}
		if proto.Unmarshal(b, spec) != nil {
			return
		}
		files, err := nixflake.Render("c", nixflake.VM{Name: name, UID: "1-7", Spec: spec}, nixflake.Pins{})
		if err != nil {
			if files != nil {
				t.Fatal("both files and an error")
			}
			return
		}
		again, _ := nixflake.Render("c", nixflake.VM{Name: name, UID: "1-7", Spec: proto.Clone(spec).(*blixardv1.VMSpec)}, nixflake.Pins{})
		if files[0] != again[0] {
			t.Fatal("the same spec gives other bytes")
		}
		harmless := proto.Clone(spec).(*blixardv1.VMSpec)
		neutralizeStrings(harmless.ProtoReflect())
		plain, err := nixflake.Render("c", nixflake.VM{Name: "x", UID: "1-7", Spec: harmless}, nixflake.Pins{})
		if err != nil {
			t.Fatal(err)
		}
		got, err := nixSkeleton(files[0].Text)
		if err != nil {
			t.Fatalf("%v\n%s", err, files[0].Text)
		}
		want, err := nixSkeleton(plain[0].Text)
		if err != nil || got != want {
			t.Fatalf("text became code (%v):\n%s\n----\n%s", err, got, want)
		}
	})
}

// neutralizeStrings replaces every non-empty string with a harmless one, but keeps the dots, because
// the parts of a flake's attribute affect the structure.
func neutralizeStrings(m protoreflect.Message) {
	m.Range(func(f protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		switch {
		case f.IsMap():
		case f.FullName() == "blixard.v1.NixosDisk.mount_point" && v.String() == "/": // selects the root disk
		case f.IsList() && f.Kind() == protoreflect.StringKind:
			for i := range v.List().Len() {
				v.List().Set(i, protoreflect.ValueOfString("x"))
			}
		case f.IsList() && f.Message() != nil:
			for i := range v.List().Len() {
				neutralizeStrings(v.List().Get(i).Message())
			}
		case f.Kind() == protoreflect.StringKind && v.String() != "":
			parts := make([]string, strings.Count(v.String(), ".")+1)
			for i := range parts {
				parts[i] = "x"
			}
			m.Set(f, protoreflect.ValueOfString(strings.Join(parts, ".")))
		case f.Message() != nil && !f.IsList():
			neutralizeStrings(v.Message())
		}
		return true
	})
}

var errLiteral = errors.New("a string literal does not end, or holds an interpolation")

// nixSkeleton returns Nix code without comments and with all string literals emptied.
func nixSkeleton(nix string) (string, error) {
	if !utf8.ValidString(nix) {
		return "", errLiteral
	}
	var b strings.Builder
	for i := 0; i < len(nix); {
		switch {
		case nix[i] == '#':
			end := strings.IndexByte(nix[i:], '\n')
			if end < 0 {
				return "", errLiteral
			}
			i += end
		case nix[i] == '"':
			end, err := skipQuoted(nix, i+1)
			if err != nil {
				return "", err
			}
			b.WriteString(`""`)
			i = end
		case strings.HasPrefix(nix[i:], "''"):
			end, err := skipIndented(nix, i+2)
			if err != nil {
				return "", err
			}
			b.WriteString(`""`)
			i = end
		default:
			b.WriteByte(nix[i])
			i++
		}
	}
	return b.String(), nil
}

// skipQuoted returns the index after the end of a "..." string whose content begins at i.
func skipQuoted(s string, i int) (int, error) {
	for ; i < len(s); i++ {
		switch {
		case s[i] == '\\':
			i++
		case s[i] == '"':
			return i + 1, nil
		case strings.HasPrefix(s[i:], "$$"):
			i++
		case strings.HasPrefix(s[i:], "${"):
			return 0, errLiteral
		}
	}
	return 0, errLiteral
}

// skipIndented is like skipQuoted for an indented string.
func skipIndented(s string, i int) (int, error) {
	for ; i < len(s); i++ {
		rest := s[i:]
		switch {
		case strings.HasPrefix(rest, `''$`), strings.HasPrefix(rest, `'''`):
			i += 2
		case strings.HasPrefix(rest, `''\`):
			i += 3
		case strings.HasPrefix(rest, "''"):
			return i + 2, nil
		case strings.HasPrefix(rest, "$$"):
			i++
		case strings.HasPrefix(rest, "${"):
			return 0, errLiteral
		}
	}
	return 0, errLiteral
}

func TestSkeletonFindsCode(t *testing.T) {
	for _, bad := range []string{`{ a = "${x}"; }`, `{ a = "x; }`, `{ a = ''${x}''; }`, `{ a = ''x; }`, `{ a = "\"; }`} {
		if s, err := nixSkeleton(bad); err == nil {
			t.Errorf("%s: %s", bad, s)
		}
	}
	a, err1 := nixSkeleton(`{ a = "x"; b = ''y''${z}''\'''; }`)
	b, err2 := nixSkeleton(`{ a = "\${\"}"; b = ""; }`)
	if a != b || err1 != nil || err2 != nil {
		t.Errorf("%s (%v)\n%s (%v)", a, err1, b, err2)
	}
	if c, _ := nixSkeleton(`{ a = "x"; c = 1; b = ""; }`); c == a {
		t.Error("another shape has the same skeleton")
	}
	// The scanner accepts the flakes that a real Nix accepts.
	golden, err := filepath.Glob("../testdata/flakes/*/flake.nix")
	if err != nil || len(golden) == 0 {
		t.Fatal("no golden flakes: ", err)
	}
	for _, path := range golden {
		b, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := nixSkeleton(string(b)); err != nil {
			t.Errorf("%s: %v", path, err)
		}
	}
}
