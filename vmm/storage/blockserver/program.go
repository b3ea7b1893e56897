package blockserver

import "os"

// program is the file blixard-disk, as it was when the daemon started.
type program struct {
	path string
	info os.FileInfo // nil: there was none
}

func findProgram(path string) program {
	info, _ := os.Stat(path) // without the file, the daemon's executable serves
	return program{path: path, info: info}
}

// isUsable reports whether the file is still the one that was installed with the running daemon. After an upgrade has
// replaced it, the daemon may not understand its messages.
func (p program) isUsable() bool {
	if p.info == nil {
		return false
	}
	present, err := os.Stat(p.path)
	return err == nil && os.SameFile(present, p.info) && present.ModTime().Equal(p.info.ModTime())
}
