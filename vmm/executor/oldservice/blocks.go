package oldservice

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"github.com/blixard/blixard/proto/advice"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/durable"
)

// Blocks has the blocks of one host. Any goroutine may use it.
type Blocks struct {
	dir       string // in the data directory
	dropInDir string
	clusterID string

	mu sync.Mutex // serializes the changes, so that Lift compares and deletes in one step
}

// New returns the blocks of a host of a cluster. dir is the directory that the module services.blixard names in its conditions.
func New(dir, clusterID string) *Blocks {
	return &Blocks{dir: dir, dropInDir: "/etc/systemd/system.control", clusterID: clusterID}
}

func (b *Blocks) fileOf(r record) string {
	return filepath.Join(b.dir, bootspec.OriginalInstance(r.Directory))
}

func (b *Blocks) dropInOf(unit string) string {
	return filepath.Join(b.dropInDir, unit+".d", dropInName)
}

func (b *Blocks) recordFor(block *blixardv1.BlockedService) record {
	return record{Directory: block.Directory, VM: block.Vm, UID: block.VmUid, ClusterID: b.clusterID}
}

// Claim blocks a service for the VM that takes it over. It fails unless the block is effective, and the old VM is off.
func (b *Blocks) Claim(ctx context.Context, block *blixardv1.BlockedService) error {
	b.mu.Lock()
	defer b.mu.Unlock()

	records, err := b.readRecords()
	if err != nil {
		return err
	}
	if r, isBlocked := records[bootspec.OriginalService(block.Directory)]; isBlocked && r.ClusterID != b.clusterID {
		return b.refuseForeign(r)
	}

	units, err := b.apply(ctx, b.recordFor(block))
	if err != nil {
		return err
	}
	return checkAllOff(block.Directory, units)
}

// refuseForeign returns the error for the block of a cluster that the host has left. Only a user can know whether its VM
// still runs. The pattern must not match the units of a VM whose name only ends like this one.
func (b *Blocks) refuseForeign(r record) error {
	instance := bootspec.OriginalInstance(r.Directory)
	return fmt.Errorf("%s was blocked for the VM %s of another cluster, where it may still run; if it can't run any more, delete %s, %s and %s",
		bootspec.OriginalService(r.Directory), r.VM, b.fileOf(r), b.dropInOf("microvm*@"+instance+".service"), b.dropInOf("install-microvm-"+instance+".service"))
}

// Keep creates or repairs the wanted blocks, and returns the state of all. An existing block keeps its VM, because a late
// request must not undo a claim, and because the VM of another cluster may still run.
func (b *Blocks) Keep(ctx context.Context, wanted []*blixardv1.BlockedService) (list []*blixardv1.BlockedService, _ error) {
	b.mu.Lock()
	defer b.mu.Unlock()

	records, err := b.readRecords()
	if err != nil {
		return nil, err
	}
	isWanted := map[string]bool{}
	for _, block := range wanted {
		service := bootspec.OriginalService(block.Directory)
		isWanted[service] = true
		if _, isBlocked := records[service]; !isBlocked {
			records[service] = b.recordFor(block)
		}
	}

	for _, service := range slices.Sorted(maps.Keys(records)) {
		r := records[service]
		find := inspect
		if isWanted[service] {
			find = b.apply
		}
		units, err := find(ctx, r)

		list = append(list, &blixardv1.BlockedService{
			Service:     service,
			Directory:   r.Directory,
			Vm:          r.VM,
			VmUid:       r.UID,
			Ineffective: textOf(err),
			Active:      textOf(checkAllOff(r.Directory, units)),
		})
	}
	return list, nil
}

func textOf(err error) string {
	if err == nil {
		return ""
	}
	return strings.ToValidUTF8(err.Error(), "?")
}

// Lift deletes the block of a service, if that still belongs to the VM with a uid.
func (b *Blocks) Lift(ctx context.Context, service, uid string) error {
	b.mu.Lock()
	defer b.mu.Unlock()

	records, err := b.readRecords()
	if err != nil {
		return err
	}
	r, isBlocked := records[service]
	switch {
	case !isBlocked: // an earlier request has lifted it
		return nil
	case r.ClusterID != b.clusterID:
		return b.refuseForeign(r)
	case r.UID != uid:
		return fmt.Errorf("the VM %s has just taken %s over", r.VM, service)
	}

	// The files from which readRecords finds the block go last, so that a user can repeat an interrupted call.
	hadDropIns := false
	for _, name := range slices.Backward(unitsOf(r.Directory)) {
		wasPresent, err := removeIfPresent(b.dropInOf(name))
		if err != nil {
			return advice.AllowBlock.For(err)
		}
		hadDropIns = hadDropIns || wasPresent
		_ = os.Remove(filepath.Dir(b.dropInOf(name))) // fails if the unit has other drop-ins
	}
	if _, err := removeIfPresent(b.fileOf(r)); err != nil || !hadDropIns {
		return err
	}
	return reloadUnits(ctx)
}

// readRecords returns the blocks by their services. The drop-ins count too, because the data directory may be new.
func (b *Blocks) readRecords() (map[string]record, error) {
	files, err := filepath.Glob(b.dropInOf(bootspec.OriginalPrefix + "*.service"))
	if err != nil {
		return nil, err
	}
	entries, err := os.ReadDir(b.dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	for _, entry := range entries {
		if !strings.HasPrefix(entry.Name(), durable.TempPrefix) {
			files = append(files, filepath.Join(b.dir, entry.Name()))
		}
	}

	// A claim writes the file in the data directory first, so that one wins.
	records := map[string]record{}
	for _, file := range files {
		r, err := readRecord(file)
		if errors.Is(err, errNoRecord) { // must not keep the host from blocking and watching the other services
			continue
		}
		if err != nil {
			return nil, err
		}
		records[bootspec.OriginalService(r.Directory)] = r
	}
	return records, nil
}

// apply writes the files of a block, and then is like inspect.
func (b *Blocks) apply(ctx context.Context, r record) ([]unit, error) {
	if _, err := writeIfChanged(b.fileOf(r), r.text(b.dropInDir)); err != nil {
		return nil, fmt.Errorf("block %s: %w", bootspec.OriginalService(r.Directory), err)
	}

	// A machine without the units keeps its /etc as it is.
	units, err := showUnits(ctx, unitsOf(r.Directory))
	if err != nil || !slices.ContainsFunc(units, unit.exists) {
		return units, err
	}

	// The error matters only if the module's conditions are missing too.
	hasChanged, dropInErr := b.writeDropIns(r, units)
	if hasChanged && dropInErr == nil {
		dropInErr = reloadUnits(ctx)
	}

	// This answer is from after the block, so a unit that is inactive in it stays so.
	if hasChanged {
		if units, err = showUnits(ctx, unitsOf(r.Directory)); err != nil {
			return nil, err
		}
	}
	return units, checkNoneMayStart(units, dropInErr)
}

// writeDropIns gives each unit its drop-in, also one that only a later version of microvm.nix has.
func (b *Blocks) writeDropIns(r record, units []unit) (needsReload bool, _ error) {
	for _, u := range units {
		path := b.dropInOf(u.name)
		hasChanged, err := writeIfChanged(path, r.text(b.dropInDir))
		if err != nil {
			return false, err
		}

		isUnseen := u.mayStart() && !slices.Contains(u.dropIns(), path) // an earlier daemon has ended before the reload
		needsReload = needsReload || hasChanged || isUnseen
	}
	return needsReload, nil
}

// inspect returns the units of a block, and an error unless it is effective.
func inspect(ctx context.Context, r record) ([]unit, error) {
	units, err := showUnits(ctx, unitsOf(r.Directory))
	if err != nil {
		return nil, err
	}
	return units, checkNoneMayStart(units, nil)
}

// checkNoneMayStart fails if systemd could start one of the units. cause is why the drop-ins are missing, or nil.
func checkNoneMayStart(units []unit, cause error) error {
	i := slices.IndexFunc(units, unit.mayStart)
	if i < 0 {
		return nil
	}

	if cause == nil && slices.ContainsFunc(units[i].dropIns(), func(path string) bool { return filepath.Base(path) == dropInName }) {
		return fmt.Errorf("a later drop-in of %s resets its conditions, so it can't be blocked; remove the empty Condition there", units[i].name)
	}
	cause = cmp.Or(cause, errors.New("it lacks the condition of the block"))
	return advice.AllowBlock.For(fmt.Errorf("%s can't be blocked: %w", units[i].name, cause))
}
