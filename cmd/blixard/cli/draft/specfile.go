package draft

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/nixflake"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// A spec file is YAML. Each document has a name and the fields of VMSpec, with these short forms:
//   - an enum as on the command line (restart: on-failure)
//   - an artifact as a string (kernel: ./vmlinuz), with paths relative to the file
//   - a port as 8080:80, and a volume as data:ro
//
// Unknown fields are rejected with their line, so that a typo cannot change the VM. Only top-level
// fields that begin with x- are ignored.

const maxSpecFile = 4 << 20

// ReadSpecs reads the drafts of a file; "-" is standard input.
func ReadSpecs(path string, stdin io.Reader) ([]*VM, error) {
	b, name, base, err := readYAML(path, stdin)
	if err != nil {
		return nil, err
	}
	return parseSpecs(b, name, base)
}

// readYAML returns the content of a file, its name for error messages, and its directory.
func readYAML(path string, stdin io.Reader) (b []byte, name, base string, err error) {
	r, name, base := stdin, "standard input", ""
	if path != "-" {
		f, err := os.Open(path)
		if err != nil {
			return nil, "", "", failure.Usagef("%v", err)
		}
		defer f.Close()
		r, name, base = f, path, filepath.Dir(path)
	}
	b, err = io.ReadAll(io.LimitReader(r, maxSpecFile+1))
	if err != nil {
		return nil, "", "", failure.Usagef("%s: %v", name, err)
	}
	if len(b) > maxSpecFile {
		return nil, "", "", failure.Usagef("%s is larger than the limit of %s for specs", name, output.Bytes(maxSpecFile))
	}
	return b, name, base, nil
}

func parseSpecs(b []byte, name, base string) ([]*VM, error) {
	docs, err := parseDocuments(b, name)
	if err != nil {
		return nil, err
	}
	var drafts []*VM
	for _, doc := range docs {
		draft, err := (&specReader{file: name, base: base}).readDraft(doc)
		if err != nil {
			return nil, err
		}
		drafts = append(drafts, draft)
	}
	if len(drafts) == 0 {
		return nil, failure.Usagef("%s does not define a VM", name)
	}
	return drafts, nil
}

// parseDocuments returns the non-empty documents of a YAML file, with aliases expanded. Anchors stay
// valid in later documents, so the VMs of a file can share fields.
func parseDocuments(b []byte, name string) (docs []*yaml.Node, err error) {
	for d := yaml.NewDecoder(bytes.NewReader(b)); ; {
		var doc yaml.Node
		err := d.Decode(&doc)
		if errors.Is(err, io.EOF) {
			return docs, nil
		}
		if err != nil {
			return nil, failure.Usagef("%s: %s", name, strings.TrimPrefix(err.Error(), "yaml: "))
		}
		if len(doc.Content) > 0 && doc.Content[0].ShortTag() != "!!null" { // skip empty documents
			root, err := (&aliases{file: name, open: map[*yaml.Node]bool{}}).expandNode(doc.Content[0])
			if err != nil {
				return nil, err
			}
			if !onlyExtensions(root) {
				docs = append(docs, root)
			}
		}
	}
}

// isExtension reports whether a top-level key is user-defined, and so ignored.
func isExtension(key string) bool { return strings.HasPrefix(key, "x-") }

// onlyExtensions reports whether a document has only x- fields, which exist to define anchors.
func onlyExtensions(n *yaml.Node) bool {
	for i := 0; i < len(n.Content); i += 2 {
		if !isExtension(n.Content[i].Value) {
			return false
		}
	}
	return n.Kind == yaml.MappingNode && len(n.Content) > 0
}

// ReadMessage fills m from a file with one document, and adds its artifact references to d.
func ReadMessage(path string, stdin io.Reader, d *VM, m proto.Message) error {
	b, name, base, err := readYAML(path, stdin)
	if err != nil {
		return err
	}
	docs, err := parseDocuments(b, name)
	if err != nil {
		return err
	}
	if len(docs) != 1 {
		return failure.Usagef("%s: want one document, not %d", name, len(docs))
	}
	return (&specReader{file: name, base: base, draft: d}).readMapping(docs[0], m.ProtoReflect(), "")
}

type specReader struct {
	file, base string
	draft      *VM
}

func (r *specReader) errorAt(n *yaml.Node, format string, args ...any) error {
	return failure.Usagef("%s: %s", r.positionOf(n), fmt.Sprintf(format, args...))
}

// positionOf returns the place of a value, for errors. A reader without a file reads --set.
func (r *specReader) positionOf(n *yaml.Node) string {
	if r.file == "" {
		return "--set"
	}
	return fmt.Sprintf("%s:%d", r.file, n.Line)
}

// findField returns the field that a key of a spec file names, or nil.
func findField(m protoreflect.MessageDescriptor, key string) protoreflect.FieldDescriptor {
	if key == "path" && isFlake(m) {
		key = "packed" // The directory is packed when it is uploaded.
	}
	return cmp.Or(m.Fields().ByName(protoreflect.Name(key)), m.Fields().ByJSONName(key))
}

func (r *specReader) readDraft(n *yaml.Node) (*VM, error) {
	r.draft = &VM{Spec: &logv1.VMSpec{}}
	var rest yaml.Node // the document without its name
	if n.Kind != yaml.MappingNode {
		return nil, r.errorAt(n, "want a mapping, such as name: web")
	}
	rest = *n
	rest.Content = nil
	for i := 0; i+1 < len(n.Content); i += 2 {
		k, v := n.Content[i], n.Content[i+1]
		if k.Value != "name" {
			rest.Content = append(rest.Content, k, v)
			continue
		}
		if r.draft.Name != "" {
			return nil, r.errorAt(k, "name occurs twice")
		}
		if v.Kind != yaml.ScalarNode || v.Value == "" {
			return nil, r.errorAt(v, "name: want a string")
		}
		r.draft.Name = v.Value
	}
	if r.draft.Name == "" {
		return nil, r.errorAt(n, "the VM has no name")
	}
	return r.draft, r.readMapping(&rest, r.draft.Spec.ProtoReflect(), "")
}

// readMapping fills m from a mapping.
func (r *specReader) readMapping(n *yaml.Node, m protoreflect.Message, path string) error {
	if n.Kind != yaml.MappingNode {
		return r.errorAt(n, "%s: want a mapping", strings.TrimSuffix(path, "."))
	}
	fields := m.Descriptor().Fields()
	seen := map[protoreflect.FullName]bool{}
	for i := 0; i+1 < len(n.Content); i += 2 {
		k, v := n.Content[i], n.Content[i+1]
		if path == "" && isExtension(k.Value) {
			continue
		}
		f := findField(m.Descriptor(), k.Value)
		if path == "" && k.Value == "image" && namesContainerImage(v) {
			f = fields.ByName("container")
		}
		if f == nil || k.Kind != yaml.ScalarNode {
			return r.errorAt(k, "unknown field %q%s", path+k.Value, suggestField(k.Value, fields))
		}
		if seen[f.FullName()] {
			return r.errorAt(k, "%s occurs twice", path+k.Value)
		}
		seen[f.FullName()] = true
		if o := f.ContainingOneof(); o != nil {
			if other := m.WhichOneof(o); other != nil {
				return r.errorAt(k, "%s has either %s or %s, not both", cmp.Or(strings.TrimSuffix(path, "."), "a VM"), other.Name(), f.Name())
			}
		}
		if err := r.readField(v, m, f, path+k.Value); err != nil {
			return err
		}
	}
	return nil
}

func (r *specReader) readField(n *yaml.Node, m protoreflect.Message, f protoreflect.FieldDescriptor, path string) error {
	switch {
	case f.IsMap():
		return r.readStringMap(n, m.Mutable(f).Map(), path)
	case f.IsList():
		return r.readList(n, m.Mutable(f).List(), f, path)
	case isArtifact(f) && n.Kind == yaml.ScalarNode:
		text, err := r.readString(n, path)
		if err != nil {
			return err
		}
		if text == "" {
			return r.errorAt(n, "%s: want a file, sha256:DIGEST or the name of an image", path)
		}
		var a proto.Message
		if field := r.positionOf(n) + ": " + path; isImageRef(f) {
			a = r.draft.ReferImage(field, text, r.base)
		} else {
			a = r.draft.ReferArtifact(field, text, r.base)
		}
		last := &r.draft.Refs[len(r.draft.Refs)-1]
		last.Folder, last.MaxBytes = isFlake(f.ContainingMessage()), maxFileBytes[f.ContainingMessage().FullName()]
		last.Kernel = f.Name() == "kernel"
		last.Disk = f.ContainingMessage().Name() == "Disk"
		m.Set(f, protoreflect.ValueOfMessage(a.ProtoReflect()))
		return nil
	case f.Name() == "container" && n.Kind == yaml.ScalarNode:
		reference, err := r.readString(n, path)
		m.Set(f, protoreflect.ValueOfMessage((&logv1.ContainerImage{Reference: reference}).ProtoReflect()))
		return err
	case f.Message() != nil:
		return r.readMapping(n, m.Mutable(f).Message(), path+".")
	}
	v, err := r.readScalar(n, f, path)
	if err != nil {
		return err
	}
	if f.Name() == "ref" && isFlake(f.ContainingMessage()) {
		if where, local := localFlake(v.String()); local {
			return r.errorAt(n, "%s: %s is on this machine only; write path: %s to upload the directory", path, v, where)
		}
	}
	m.Set(f, v)
	return nil
}

// namesContainerImage reports whether the value of "image" is a container image, and not a kernel with disks.
func namesContainerImage(n *yaml.Node) bool {
	for i := 0; i < len(n.Content); i += 2 {
		if n.Content[i].Value == "reference" {
			return true
		}
	}
	return n.Kind == yaml.ScalarNode
}

func isFlake(d protoreflect.MessageDescriptor) bool {
	return d.FullName() == (&logv1.Flake{}).ProtoReflect().Descriptor().FullName()
}

// maxFileBytes limits the size of files, by the message that refers to them. The cluster would
// reject a larger file only after the upload.
var maxFileBytes = map[protoreflect.FullName]int64{
	(&logv1.NixosModule{}).ProtoReflect().Descriptor().FullName(): 1 << 20,
	(&blixardv1.Pins{}).ProtoReflect().Descriptor().FullName():    1 << 20,
	(&logv1.Flake{}).ProtoReflect().Descriptor().FullName():       nixflake.MaxPacked,
}

func isPort(f protoreflect.FieldDescriptor) bool {
	return f.Message() != nil && f.Message().FullName() == (&logv1.PortForward{}).ProtoReflect().Descriptor().FullName()
}

func isMount(f protoreflect.FieldDescriptor) bool {
	return f.Message() != nil && f.Message().FullName() == (&logv1.VolumeMount{}).ProtoReflect().Descriptor().FullName()
}

func isArtifact(f protoreflect.FieldDescriptor) bool {
	return isImageRef(f) || f.Message() != nil && f.Message().FullName() == (&logv1.Artifact{}).ProtoReflect().Descriptor().FullName()
}

func isImageRef(f protoreflect.FieldDescriptor) bool {
	return f.Message() != nil && f.Message().FullName() == (&blixardv1.ImageRef{}).ProtoReflect().Descriptor().FullName()
}

func (r *specReader) readList(n *yaml.Node, l protoreflect.List, f protoreflect.FieldDescriptor, path string) error {
	if n.Kind != yaml.SequenceNode {
		return r.errorAt(n, "%s: want a list", path)
	}
	for i, e := range n.Content {
		at := fmt.Sprintf("%s[%d]", path, i)
		if isPort(f) && e.Kind == yaml.ScalarNode {
			p, err := ParsePort(e.Value)
			if err != nil {
				return r.errorAt(e, "%s: %q: %v", at, e.Value, err)
			}
			l.Append(protoreflect.ValueOfMessage(p.ProtoReflect()))
			continue
		}
		if isMount(f) && e.Kind == yaml.ScalarNode {
			m, err := ParseMount(e.Value)
			if err != nil {
				return r.errorAt(e, "%s: %q: %v", at, e.Value, err)
			}
			l.Append(protoreflect.ValueOfMessage(m.ProtoReflect()))
			continue
		}
		if f.Message() != nil {
			if err := r.readMapping(e, l.AppendMutable().Message(), at+"."); err != nil {
				return err
			}
			continue
		}
		v, err := r.readScalar(e, f, at)
		if err != nil {
			return err
		}
		l.Append(v)
	}
	return nil
}

func (r *specReader) readStringMap(n *yaml.Node, m protoreflect.Map, path string) error {
	if n.Kind != yaml.MappingNode {
		return r.errorAt(n, "%s: want a mapping", path)
	}
	for i := 0; i+1 < len(n.Content); i += 2 {
		k, err := r.readString(n.Content[i], path)
		if err != nil {
			return err
		}
		v, err := r.readString(n.Content[i+1], path+"."+k)
		if err != nil {
			return err
		}
		key := protoreflect.ValueOfString(k).MapKey()
		if m.Has(key) {
			return r.errorAt(n.Content[i], "%s.%s occurs twice", path, k)
		}
		m.Set(key, protoreflect.ValueOfString(v))
	}
	return nil
}

// readString returns any scalar as it was written, so 1.10 does not become 1.1.
func (r *specReader) readString(n *yaml.Node, path string) (string, error) {
	if n.Kind != yaml.ScalarNode || n.ShortTag() == "!!null" {
		return "", r.errorAt(n, "%s: want a string", path)
	}
	return n.Value, nil
}

func (r *specReader) readScalar(n *yaml.Node, f protoreflect.FieldDescriptor, path string) (v protoreflect.Value, err error) {
	text, err := r.readString(n, path)
	if err != nil {
		return v, r.errorAt(n, "%s: want %s", path, kindText(f))
	}
	bad := r.errorAt(n, "%s: %q is not %s", path, text, kindText(f))
	switch f.Kind() {
	case protoreflect.StringKind:
		return protoreflect.ValueOfString(text), nil
	case protoreflect.BoolKind:
		if text != "true" && text != "false" {
			return v, bad
		}
		return protoreflect.ValueOfBool(text == "true"), nil
	case protoreflect.Uint32Kind:
		u, err := strconv.ParseUint(text, 10, 32)
		if err != nil {
			return v, bad
		}
		return protoreflect.ValueOfUint32(uint32(u)), nil
	case protoreflect.Uint64Kind:
		u, err := strconv.ParseUint(text, 10, 64)
		if err != nil {
			return v, bad
		}
		return protoreflect.ValueOfUint64(u), nil
	case protoreflect.Int32Kind:
		i, err := strconv.ParseInt(text, 10, 32)
		if err != nil {
			return v, bad
		}
		return protoreflect.ValueOfInt32(int32(i)), nil
	case protoreflect.EnumKind:
		e, ok := enumByName(f.Enum(), text)
		if !ok {
			return v, r.errorAt(n, "%s: %q is not one of %s", path, text, enumNames(f.Enum()))
		}
		return protoreflect.ValueOfEnum(protoreflect.EnumNumber(e)), nil
	}
	return v, r.errorAt(n, "%s cannot be set in a file", path)
}

func kindText(f protoreflect.FieldDescriptor) string {
	switch f.Kind() {
	case protoreflect.BoolKind:
		return "true or false"
	case protoreflect.StringKind:
		return "a string"
	case protoreflect.EnumKind:
		return "one of " + enumNames(f.Enum())
	case protoreflect.Uint32Kind:
		return fmt.Sprintf("a number from 0 to %d", uint32(math.MaxUint32))
	case protoreflect.Uint64Kind:
		return "a number from 0"
	}
	return "a number"
}

// Enums are typed without their prefix: on-failure is RESTART_POLICY_ON_FAILURE.

type protoEnum interface {
	Descriptor() protoreflect.EnumDescriptor
}

func enumPrefix(e protoreflect.EnumDescriptor) string {
	return strings.TrimSuffix(string(e.Values().ByNumber(0).Name()), "UNSPECIFIED")
}

func enumByName(e protoreflect.EnumDescriptor, text string) (int32, bool) {
	for i := range e.Values().Len() {
		v := e.Values().Get(i)
		if v.Number() != 0 && (text == output.KebabCase(string(v.Name()), enumPrefix(e)) || text == string(v.Name())) {
			return int32(v.Number()), true
		}
	}
	return 0, false
}

func enumNames(e protoreflect.EnumDescriptor) string {
	var s []string
	for i := range e.Values().Len() {
		if v := e.Values().Get(i); v.Number() != 0 {
			s = append(s, output.KebabCase(string(v.Name()), enumPrefix(e)))
		}
	}
	return strings.Join(s, ", ")
}

// suggestField returns a "did you mean" hint for a misspelled field, or "".
func suggestField(word string, fields protoreflect.FieldDescriptors) string {
	best, least := "", len(word)/2+1
	for i := range fields.Len() {
		name := string(fields.Get(i).Name())
		d := editDistance(word, name)
		if strings.HasPrefix(name, word+"_") {
			d = 0
		}
		if d < least {
			best, least = name, d
		}
	}
	if best == "" {
		return ""
	}
	return fmt.Sprintf("; did you mean %q?", best)
}

// editDistance returns the Levenshtein distance.
func editDistance(a, b string) int {
	row := make([]int, len(b)+1)
	for j := range row {
		row[j] = j
	}
	for i := range len(a) {
		diagonal := row[0]
		row[0] = i + 1
		for j := range len(b) {
			cost := diagonal
			if a[i] != b[j] {
				cost = 1 + min(diagonal, row[j], row[j+1])
			}
			diagonal, row[j+1] = row[j+1], cost
		}
	}
	return row[len(b)]
}
