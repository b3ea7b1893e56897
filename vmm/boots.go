package vmm

// MostBoots is the maximum number of saved boots on a host. Saved boots are a cache, and no disk
// space is reserved for them.
const MostBoots = 8

// Boot is the saved boot of a VM, and when it was last saved or used.
type Boot struct {
	UID  string
	Used int64
}

// BootToEvict returns the uid of the least recently used boot other than saved, if there are more
// than limit boots. Otherwise it returns "".
func BootToEvict(boots []Boot, saved string, limit int) string {
	var oldest Boot
	for _, b := range boots {
		if b.UID != saved && (oldest.UID == "" || b.Used < oldest.Used) {
			oldest = b
		}
	}
	if len(boots) <= limit {
		return ""
	}
	return oldest.UID
}
