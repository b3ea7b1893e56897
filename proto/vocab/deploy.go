package vocab

// ItemKind is the kind of resource that one line of a deploy's plan is about.
type ItemKind string

// The kinds of resources that a project has.
const (
	KindService ItemKind = "service"
	KindPod     ItemKind = "pod"
	KindVolume  ItemKind = "volume"
	KindNetwork ItemKind = "network"
	KindSecret  ItemKind = "secret"
)

// KindOf returns the kind of an item of a plan.
func KindOf(item interface{ GetKind() string }) ItemKind { return ItemKind(item.GetKind()) }

// ItemState says how a resource in the cluster differs from the files of its project.
type ItemState string

// The states of an item. Only a service has the last four.
const (
	ItemNew        ItemState = "new"             // only the files have the resource
	ItemChanged    ItemState = "changed"         // the files and the cluster differ
	ItemRemoved    ItemState = "removed"         // only the cluster has the resource
	ItemUnchanged  ItemState = "unchanged"       // there is nothing to do
	ItemSkipped    ItemState = "skipped"         // the user has excluded the service from this deploy
	ItemNotChecked ItemState = "not checked yet" // nothing differs, but a VM is not known to be up yet
	ItemNotUp      ItemState = "not up"          // nothing differs, but a VM is down
)

// StateOf returns the state of an item of a plan.
func StateOf(item interface{ GetState() string }) ItemState { return ItemState(item.GetState()) }
