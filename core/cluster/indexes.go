package cluster

import (
	"fmt"
	"reflect"

	"github.com/blixard/blixard/core/sorted"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// indexes declares every index of the state. Each comment lists the parts of the key, in order,
// and the value. A new index needs a field here, and code that maintains it in index.go.
//
// The fields are exported because copyTo and the tests visit them by reflection.
type indexes struct {
	VMByUID      sortedIndex[string, string]   // uidKey of a VM -> name
	PlacedVMs    sortedIndex[string, struct{}] // node, VM uid
	Assignments  sortedIndex[string, string]   // node, assignment revision, VM uid -> name
	PendingVMs   sortedIndex[string, string]   // pendingKey -> name of a VM that needs a host
	LeavingVMs   sortedIndex[string, string]   // node, pendingKey -> name of a VM that moves offline
	MigratingVMs sortedIndex[string, struct{}] // name of a VM in a live migration

	NamedPaths   sortedIndex[string, string] // pathKey, record key -> record key of a VM, a history or a snapshot
	PathHolders  sortedIndex[string, uint64] // pathKey, node -> node whose root is held
	PathFetchers sortedIndex[string, uint64] // pathKey, node -> node whose root is not held
	SpareRoots   sortedIndex[string, uint64] // pathKey, node -> node whose root has no users
	MissingRoots sortedIndex[string, string] // node, store path -> store path of a root that is not held

	NodeByID         sortedIndex[uint64, *logv1.Node] // the records again, because each message looks up its sender
	NodeByName       sortedIndex[string, uint64]      // node name -> id
	OwnerByPublicKey sortedIndex[string, string]      // public key -> record key of its node or user
	Servers          sortedIndex[uint64, struct{}]    // node
	DrainedNodes     sortedIndex[uint64, struct{}]    // node for which mayNeedDrainStep is true
	ReturnedHosts    sortedIndex[string, uint64]      // HostState.returned_at, node -> node

	TokenByHash sortedIndex[string, *logv1.Token] // the records again, because each request looks up its token

	AnswersByAge    sortedIndex[string, string] // logged time, log index -> dedupe key
	AnswersByUser   sortedIndex[string, string] // user, log index -> dedupe key
	AnswerCounts    sortedIndex[string, int]    // user -> number of stored answers; see answerBytes
	UnusedArtifacts sortedIndex[string, string] // unused since, digest -> digest
	ExpiringImages  sortedIndex[string, string] // the same for the images of deploys
	ByRevision      sortedIndex[string, string] // revision, record key -> record key of a resource
	TableRows       sortedIndex[string, string] // network.RowRevision, record key -> record key

	ImageByName      sortedIndex[string, string] // name -> digest
	ImageByReference sortedIndex[string, string] // reference of a container image -> digest

	PortOwners   sortedIndex[string, string] // node, port -> VM uid
	PortSpaces   sortedIndex[string, uint64] // port space, node -> node
	DeviceOwners sortedIndex[string, string] // node, PCI address -> VM uid

	PathUsers     sortedIndex[string, struct{}] // originalKey of a share or an image, and the uid of a VM that uses it in place
	PathImporters sortedIndex[string, struct{}] // originalKey of an element of VM.importing, and the uid of that VM
	Originals     sortedIndex[string, struct{}] // originalKey of the path and the node of an ImportRecord

	VolumeByUID      sortedIndex[string, string]   // uidKey of a volume -> name
	OwnVolumes       sortedIndex[string, struct{}] // uidKey of a VM, name of a volume that it owns
	DesiredVolumes   sortedIndex[string, string]   // node, desired revision, volume uid -> name
	VolumeCopies     sortedIndex[string, string]   // node, volume uid -> name
	Replicated       sortedIndex[string, struct{}] // name of a replicated volume
	VolumeUsers      sortedIndex[string, bool]     // uidKey of a volume, VM uid -> read-only
	SnapshotsByNode  sortedIndex[string, string]   // node, snapshot uid -> name
	SnapshotRequests sortedIndex[string, string]   // VM uid, time, snapshot uid -> name of a snapshot to take
	Restores         sortedIndex[string, string]   // snapshot uid, VM uid -> name of a VM that starts from it
}

// copyTo makes dst an independent copy. The cost does not depend on the number of entries.
func (x *indexes) copyTo(dst *indexes) {
	from := reflect.ValueOf(x).Elem()
	to := reflect.ValueOf(dst).Elem()
	for i := range from.NumField() {
		index := from.Field(i).Addr().Interface().(interface{ copyTo(any) })
		index.copyTo(to.Field(i).Addr().Interface())
	}
}

// sortedIndex is an ordered, copy-on-write map. The zero value is empty.
type sortedIndex[K string | uint64, V any] struct{ sorted.Map[K, V] }

func (x *sortedIndex[K, V]) copyTo(dst any) { dst.(*sortedIndex[K, V]).Map = x.Copy() }

func (x *sortedIndex[K, V]) String() string { return fmt.Sprintf("%q %v", any(x.Keys()), x.Values()) }

// DescribeIndexes returns a line for each index or sum, which begins with its name. States with equal records must have
// equal lines. It is for tests and the simulator, and its cost grows with the state.
func (s *State) DescribeIndexes() []string {
	lines := []string{
		fmt.Sprint("Hosts ", s.hostCount, s.networkModes),
		fmt.Sprint("EventBytes ", s.eventBytes),
		fmt.Sprint("ResourceBytes ", s.resourceBytes),
		fmt.Sprint("Tombstones ", s.tombstoneCount),
		fmt.Sprint("Answers ", s.answerCount),
		"Addresses " + s.addresses.String(),
		"Offers " + s.hosts.String(),
		"Usage " + s.usage.String(),
		"Catalog " + s.catalog.String(),
		"Holders " + s.holders.String(),
	}

	all := reflect.ValueOf(&s.idx).Elem()
	for i := range all.NumField() {
		lines = append(lines, fmt.Sprint(all.Type().Field(i).Name, " ", all.Field(i).Addr().Interface()))
	}
	return lines
}
