package nixflake

import (
	"embed"
	"io/fs"
	"strings"
)

//go:embed modules
var embedded embed.FS

// ModulesDir is where Render puts Blixard's modules.
const ModulesDir = "blixard-modules"

// Modules are the files of the flake with Blixard's NixOS and flake-parts modules.
var Modules = readModules()

func readModules() (files []File) {
	addFile := func(path string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if entry.IsDir() || !strings.HasSuffix(path, ".nix") {
			return nil
		}

		content, err := embedded.ReadFile(path)
		if err != nil {
			return err
		}
		files = append(files, File{Path: strings.TrimPrefix(path, "modules/"), Text: string(content)})
		return nil
	}

	if err := fs.WalkDir(embedded, "modules", addFile); err != nil {
		panic(err) // embedded files are always readable
	}
	return files
}

// bundledModules are Modules as files of a rendered flake.
var bundledModules = movedBelow(ModulesDir, Modules)

func movedBelow(dir string, files []File) (moved []File) {
	for _, file := range files {
		moved = append(moved, File{Path: dir + "/" + file.Path, Text: file.Text})
	}
	return moved
}
