package e2e

import (
	"cmp"
	"fmt"
	"go/ast"
	"go/constant"
	"go/types"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"golang.org/x/tools/go/packages"
)

// releaseKeys is the file of a release with the result of listKeys.
const releaseKeys = "keys.txt"

const modulePrefix = "github.com/blixard/blixard/"

// structFormats lists the formats whose schema is a Go struct, and which another version reads. Their decoders ignore
// unknown keys, so a renamed field would silently lose its value. A type may move or get a new name, but the
// name of its format is stored.
var structFormats = []struct{ name, tag, pkg, typ string }{
	// Files and records.
	{"config", "toml", "cmd/blixard/daemon", "Config"},
	{"superseded", "json", "cmd/blixard/daemon", "supersededMarker"},
	{"login", "json", "cmd/blixard/cli/cmdclient/contexts", "Login"},
	{"local-node", "json", "cmd/blixard/local", "machineState"},
	{"dev-cluster", "json", "cmd/blixard/local", "devState"},
	{"identity", "json", "core", "Identity"},
	{"shutdown", "json", "core", "ShutdownStatus"},
	{"deploy", "json", "rpc/deploy/rollout", "Record"},
	{"token", "json", "rpc/mtls", "Token"},
	{"ingress", "json", "vmm/network/caddy", "Settings"},
	{"forwarding", "json", "vmm/network/kernel", "forwarding"},
	{"attachment", "json", "vmm/network/router", "Attachment"},
	{"nix-root", "json", "vmm/nix", "heldPath"},
	{"outdated-original", "json", "vmm/executor", "outdatedOriginal"},
	{"location", "json", "vmm/executor", "knownLocation"},
	{"block", "json", "vmm/executor/oldservice", "record"},
	{"host", "json", "vmm/executor", "hostRecord"},
	{"instance", "json", "vmm/executor", "record"},
	{"guest-state", "json", "vmm/executor", "guestState"},
	{"share-grant", "json", "vmm/executor/isolate", "grant"},
	{"volume", "json", "vmm/storage", "volumeRecord"},
	{"snapshot", "json", "vmm/storage", "Manifest"},
	{"orphan", "json", "vmm/storage", "Orphan"},
	{"revert", "json", "vmm/storage", "revertPlan"},

	// Messages between nodes.
	{"endorsement", "json", "rpc/mtls", "Endorsement"},
	{"ticket", "json", "rpc/mtls", "signedTicket"},
	{"flow", "json", "vmm/network/router", "Flow"},
	{"copy-kind", "", "vmm/storage/replica", "Kind"}, // a byte in the stream to a mirror

	// Messages of the processes that outlive a daemon.
	{"shim-start", "json", "vmm/shim", "Start"},
	{"shim-request", "json", "vmm/shim", "Request"},
	{"shim-message", "json", "vmm/shim", "Message"},
	{"agent-request", "json", "vmm/guest/agent", "request"},
	{"agent-result", "json", "vmm/guest/agent", "result"},
	{"agent-control", "json", "vmm/guest/agent", "control"},
	{"agent-container", "json", "vmm/guest/agent", "ContainerState"},
	{"agent-process", "json", "vmm/guest/agent", "Process"},
	{"agent-secret", "json", "vmm/guest/agent", "Secret"},
	{"container", "json", "vmm/guest/container", "Config"},
	{"block-command", "json", "vmm/storage/blockserver", "command"},
	{"block-status", "json", "vmm/storage/blockserver", "status"},
	{"capture-request", "json", "vmm/storage/blockserver", "captureRequest"},
	{"capture-reply", "json", "vmm/storage/blockserver", "captureReply"},
	{"router-request", "gob", "vmm/network/router", "Request"},
	{"router-status", "gob", "vmm/network/router", "Status"},
}

// wordFormats lists the words of messages that are constants without a type, by the pattern of their names.
var wordFormats = []struct{ name, pkg, pattern string }{
	{"agent-operation", "vmm/guest/agent", `^op[A-Z]`},
	{"shim-type", "vmm/shim", `^Msg[A-Z]`},
	{"shim-error", "vmm/shim", `^Error[A-Z]`},
}

// This test does for structFormats, templates and fixed words what 'buf breaking' does for the .proto files.
func TestKeysOfReleaseRemain(t *testing.T) {
	t.Parallel()
	present := listKeys(t, ".") // also without a release, so that a renamed type can't leave the tables outdated
	forEachRelease(t, func(t *testing.T, release string) {
		for line := range strings.Lines(string(orPanic(os.ReadFile(filepath.Join(release, releaseKeys))))) {
			if key := strings.TrimSpace(line); !slices.Contains(present, key) {
				t.Errorf("the key %q is gone or has changed: see docs/dev/compatibility.md", key)
			}
		}
	})
}

// listKeys returns sorted lines about the source at dir:
//
//	FORMAT.KEY TYPE        a key of structFormats
//	FORMAT.KEY = VALUE     a constant of that key's type
//	FORMAT = VALUE         a word of wordFormats
//	vocab.TYPE = VALUE     a word of proto/vocab
//	text.NAME arguments N  a template of core/text
func listKeys(t *testing.T, dir string) (keys []string) {
	const textPath = modulePrefix + "core/text"
	const vocabPath = modulePrefix + "proto/vocab"
	paths := []string{textPath, vocabPath}
	for _, format := range structFormats {
		paths = append(paths, modulePrefix+format.pkg)
	}
	for _, format := range wordFormats {
		paths = append(paths, modulePrefix+format.pkg)
	}

	// Only the syntax has the unexported types.
	config := &packages.Config{Dir: dir, Mode: packages.NeedName | packages.NeedTypes | packages.NeedSyntax | packages.NeedTypesInfo}
	byPath := map[string]*packages.Package{}
	for _, loaded := range orPanic(packages.Load(config, paths...)) {
		if len(loaded.Errors) > 0 {
			t.Fatalf("load %s: %v", loaded.PkgPath, loaded.Errors)
		}
		byPath[loaded.PkgPath] = loaded
	}

	for _, format := range structFormats {
		object := byPath[modulePrefix+format.pkg].Types.Scope().Lookup(format.typ)
		if object == nil {
			t.Fatalf("%s has no type %s: correct its line in structFormats", format.pkg, format.typ)
		}
		keys = append(keys, keysOfType(format.name, format.tag, object.Type())...)
	}
	for _, format := range wordFormats {
		keys = append(keys, keysOfWords(format.name, format.pattern, byPath[modulePrefix+format.pkg].Types.Scope())...)
	}
	keys = append(keys, keysOfTemplates(byPath[textPath])...)
	keys = append(keys, keysOfVocabularies(byPath[vocabPath].Types.Scope())...)

	slices.Sort(keys)
	return slices.Compact(keys)
}

func keysOfType(path, tag string, typ types.Type) []string {
	switch underlying := typ.Underlying().(type) {
	case *types.Pointer:
		return keysOfType(path, tag, underlying.Elem())
	case *types.Slice:
		return keysOfType(path+"[]", tag, underlying.Elem())
	case *types.Map:
		return append(keysOfType(path+".(key)", tag, underlying.Key()), keysOfType(path+".*", tag, underlying.Elem())...)
	case *types.Struct:
		if keys := keysOfStruct(path, tag, underlying); len(keys) > 0 {
			return keys
		}
		return []string{path + " " + typ.String()} // such as time.Time, which encodes itself
	default:
		return append(keysOfConstants(path, typ), path+" "+underlying.String())
	}
}

func keysOfStruct(path, tag string, fields *types.Struct) (keys []string) {
	for i := range fields.NumFields() {
		field := fields.Field(i)
		name, options, _ := strings.Cut(reflect.StructTag(fields.Tag(i)).Get(tag), ",")
		switch {
		case field.Embedded() && name == "":
			keys = append(keys, keysOfType(path, tag, field.Type())...)
		case field.Exported() && name != "-":
			key := path + "." + cmp.Or(name, field.Name())
			if slices.Contains(strings.Split(options, ","), "string") { // the value is in quotes
				key += ",string"
			}
			keys = append(keys, keysOfType(key, tag, field.Type())...)
		}
	}
	return keys
}

// keysOfConstants returns a line for each constant that a package of Blixard declares with its type typ.
func keysOfConstants(path string, typ types.Type) (keys []string) {
	named, ok := types.Unalias(typ).(*types.Named)
	if !ok || !strings.HasPrefix(named.String(), modulePrefix) {
		return nil
	}

	scope := named.Obj().Pkg().Scope()
	for _, name := range scope.Names() {
		declared, ok := scope.Lookup(name).(*types.Const)
		if !ok || !types.Identical(declared.Type(), named) {
			continue
		}

		key := path + " = " + declared.Val().ExactString()
		if declared.Val().Kind() != constant.String { // a reordered list of iota still has the same numbers
			key += " " + name
		}
		keys = append(keys, key)
	}
	return keys
}

// keysOfWords returns a line for each constant whose name matches pattern.
func keysOfWords(format, pattern string, scope *types.Scope) (keys []string) {
	names := regexp.MustCompile(pattern)
	for _, name := range scope.Names() {
		if word, ok := scope.Lookup(name).(*types.Const); ok && names.MatchString(name) {
			keys = append(keys, format+" = "+word.Val().ExactString())
		}
	}
	return keys
}

func keysOfVocabularies(scope *types.Scope) (keys []string) {
	for _, name := range scope.Names() {
		if vocabulary, ok := scope.Lookup(name).(*types.TypeName); ok {
			keys = append(keys, keysOfConstants("vocab."+name, vocabulary.Type())...)
		}
	}
	return keys
}

// keysOfTemplates returns a line for each call of define(name, message, advice).
func keysOfTemplates(pkg *packages.Package) (keys []string) {
	valueOf := func(arg ast.Expr) string { return constant.StringVal(pkg.TypesInfo.Types[arg].Value) }
	for _, file := range pkg.Syntax {
		for node := range ast.Preorder(file) {
			call, ok := node.(*ast.CallExpr)
			if !ok || types.ExprString(call.Fun) != "define" {
				continue
			}
			count := countTemplateArguments(valueOf(call.Args[1]) + valueOf(call.Args[2]))
			keys = append(keys, fmt.Sprintf("text.%s arguments %d", valueOf(call.Args[0]), count))
		}
	}
	return keys
}

var templateArgument = regexp.MustCompile(`%\[(\d+)\]`)

func countTemplateArguments(sentences string) (count int) {
	for _, match := range templateArgument.FindAllStringSubmatch(sentences, -1) {
		count = max(count, orPanic(strconv.Atoi(match[1])))
	}
	return count
}
