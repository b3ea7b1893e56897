package torture

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/blixard/blixard/vmm/durable"
)

// Plant is a bug that shows whether a judge works. Only the programs of one run contain it.
type Plant struct {
	Name string
	// Judge must fail.
	Judge string
	// Faults has the kinds that expose the bug within minutes, separated by commas.
	Faults string

	// The bug replaces code, which occurs once in the file. No two plants change the same file.
	file, code, bug string
}

// Plants has at least one bug for each judge.
var Plants = []Plant{
	{
		Name: "shim-does-not-freeze", Judge: InstancesJudge, Faults: "isolate",
		file: "vmm/shim/shimproc/process.go",
		code: "p.vm.setFrozen(true)",
		bug:  "p.vm.setFrozen(false)",
	},
	{
		Name: "shim-ignores-failed-freeze", Judge: InstancesJudge, Faults: "isolate", // with --broken-freezers
		file: "vmm/shim/shimproc/fork.go",
		code: `return os.NewSyscallError("write cgroup.freeze", err)`,
		bug:  "_ = err; return nil",
	},
	{
		Name: "executor-keeps-cgroups", Judge: RecoveryJudge, Faults: "kill-shim",
		file: "vmm/executor/remove.go",
		code: "v.removeCgroup()",
		bug:  "error(nil)",
	},
	{
		Name: "block-server-does-not-sync", Judge: CommitsJudge, Faults: "cut-all-power",
		file: "vmm/storage/blockserver/file.go",
		code: "Sync() error { return syncFile(f.disk) }",
		bug:  "Sync() error { return nil }",
	},
	{
		Name: "server-reads-stale", Judge: HistoryJudge, Faults: "isolate",
		file: "rpc/api/vm.go",
		code: "one, err := s.store.VM(ctx, name, req.Stale)",
		bug:  "one, err := s.store.VM(ctx, name, true)",
	},
}

// FindPlants returns the plants with some names, which are separated by commas.
func FindPlants(names string) (plants []Plant, err error) {
	var all []string
	for _, plant := range Plants {
		all = append(all, plant.Name)
	}

	for name := range strings.FieldsFuncSeq(names, func(r rune) bool { return r == ',' }) {
		i := slices.Index(all, name)
		if i < 0 {
			return nil, fmt.Errorf("there is no planted bug %q: use some of %s", name, strings.Join(all, ","))
		}
		plants = append(plants, Plants[i])
	}
	return plants, nil
}

// WriteOverlay writes the changed source files to dir, and returns the path of a file for 'go build -overlay'.
// root is the directory of the module.
func WriteOverlay(plants []Plant, root, dir string) (string, error) {
	replacements := map[string]string{}
	for _, plant := range plants {
		original, err := filepath.Abs(filepath.Join(root, plant.file))
		if err != nil {
			return "", err
		}
		replacements[original] = filepath.Join(dir, plant.Name+".go")
		if err := plant.writeSource(original, replacements[original]); err != nil {
			return "", fmt.Errorf("plant %s: %w", plant.Name, err)
		}
	}

	overlay, err := json.Marshal(map[string]any{"Replace": replacements})
	if err != nil {
		return "", err
	}
	path := filepath.Join(dir, "overlay.json")
	return path, durable.WriteFile(path, overlay, 0o600)
}

func (p Plant) writeSource(original, changed string) error {
	source, err := os.ReadFile(original)
	if err != nil {
		return err
	}
	if count := strings.Count(string(source), p.code); count != 1 {
		return fmt.Errorf("%s has %q %d times, and not once", p.file, p.code, count)
	}
	return durable.WriteFile(changed, []byte(strings.Replace(string(source), p.code, p.bug, 1)), 0o600)
}
