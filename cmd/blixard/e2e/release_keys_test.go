package e2e

import (
	"cmp"
	"go/types"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	"golang.org/x/tools/go/packages"
)

// releaseKeys is the file of a release with the result of listKeys.
const releaseKeys = "keys.txt"

// structFormats lists the formats whose schema is a Go struct, and which another version reads. Their decoders ignore
// unknown keys, so a renamed field would silently lose its value. A type may move or get a new name, but the
// name of its format is stored.
var structFormats = []struct{ name, tag, pkg, typ string }{
	// Files and records.
	{"config", "toml", "cmd/blixard/daemon", "Config"},
	{"superseded", "json", "cmd/blixard/daemon", "supersededMarker"},
	{"login", "json", "cmd/blixard/cli/session/contexts", "Login"},
	{"local-node", "json", "cmd/blixard/local", "machineState"},
	{"dev-cluster", "json", "cmd/blixard/local", "devState"},
	{"identity", "json", "core", "Identity"},
	{"deploy", "json", "rpc/deploy/rollout", "Record"},
	{"token", "json", "rpc/mtls", "Token"},
	{"ingress", "json", "vmm/network/caddy", "Settings"},
	{"forwarding", "json", "vmm/network/kernel", "forwarding"},
	{"attachment", "json", "vmm/network/router", "Attachment"},
	{"nix-runner", "json", "vmm/nix", "runner"},
	{"host", "json", "vmm/runner", "hostRecord"},
	{"instance", "json", "vmm/runner", "record"},
	{"guest-state", "json", "vmm/runner", "guestState"},
	{"share-grant", "json", "vmm/runner/isolate", "grant"},
	{"volume", "json", "vmm/storage", "volumeRecord"},
	{"snapshot", "json", "vmm/storage", "Manifest"},
	{"orphan", "json", "vmm/storage", "Orphan"},
	{"revert", "json", "vmm/storage", "revertPlan"},

	// Messages between nodes.
	{"endorsement", "json", "rpc/mtls", "Endorsement"},
	{"ticket", "json", "rpc/mtls", "signedTicket"},
	{"flow", "json", "vmm/network/router", "Flow"},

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

// This test does for structFormats what 'buf breaking' does for the .proto files.
func TestKeysOfReleaseRemain(t *testing.T) {
	t.Parallel()
	present := listKeys(t, ".")
	forEachRelease(t, func(t *testing.T, release string) {
		for line := range strings.Lines(string(orPanic(os.ReadFile(filepath.Join(release, releaseKeys))))) {
			if key := strings.TrimSpace(line); !slices.Contains(present, key) {
				t.Errorf("the key %q is gone or has another type: see docs/dev/compatibility.md", key)
			}
		}
	})
}

// listKeys returns a sorted line "FORMAT.KEY TYPE" for each key of structFormats, in the source at dir.
func listKeys(t *testing.T, dir string) (keys []string) {
	const module = "github.com/blixard/blixard/"
	var paths []string
	for _, format := range structFormats {
		paths = append(paths, module+format.pkg)
	}

	// Only the syntax has the unexported types.
	config := &packages.Config{Dir: dir, Mode: packages.NeedName | packages.NeedTypes | packages.NeedSyntax}
	scopes := map[string]*types.Scope{}
	for _, loaded := range orPanic(packages.Load(config, paths...)) {
		if len(loaded.Errors) > 0 {
			t.Fatalf("load %s: %v", loaded.PkgPath, loaded.Errors)
		}
		scopes[loaded.PkgPath] = loaded.Types.Scope()
	}

	for _, format := range structFormats {
		object := scopes[module+format.pkg].Lookup(format.typ)
		if object == nil {
			t.Fatalf("%s has no type %s: correct its line in structFormats", format.pkg, format.typ)
		}
		keys = append(keys, keysOfType(format.name, format.tag, object.Type())...)
	}
	slices.Sort(keys)
	return keys
}

func keysOfType(path, tag string, typ types.Type) []string {
	switch underlying := typ.Underlying().(type) {
	case *types.Pointer:
		return keysOfType(path, tag, underlying.Elem())
	case *types.Slice:
		return keysOfType(path+"[]", tag, underlying.Elem())
	case *types.Map:
		return keysOfType(path+".*", tag, underlying.Elem())
	case *types.Struct:
		if keys := keysOfStruct(path, tag, underlying); len(keys) > 0 {
			return keys
		}
		return []string{path + " " + typ.String()} // such as time.Time, which encodes itself
	default:
		return []string{path + " " + underlying.String()}
	}
}

func keysOfStruct(path, tag string, fields *types.Struct) (keys []string) {
	for i := range fields.NumFields() {
		field := fields.Field(i)
		name, _, _ := strings.Cut(reflect.StructTag(fields.Tag(i)).Get(tag), ",")
		switch {
		case field.Embedded() && name == "":
			keys = append(keys, keysOfType(path, tag, field.Type())...)
		case field.Exported() && name != "-":
			keys = append(keys, keysOfType(path+"."+cmp.Or(name, field.Name()), tag, field.Type())...)
		}
	}
	return keys
}
