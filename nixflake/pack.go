package nixflake

import (
	"archive/tar"
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path"
	"strings"
)

// Limits of a packed directory.
const (
	MaxPacked      = 64 << 20 // bytes of the archive
	maxPackedFiles = 10_000
	// tarOverhead is reserved for the header and padding of the last file, and for the end of the archive.
	tarOverhead = 4096
)

// ErrPack is returned for a directory that cannot be packed, or an invalid archive.
var ErrPack = errors.New("nixflake: can't pack the flake")

// Pack returns a directory with a flake.nix as a tar archive. The archive has only sorted names,
// contents and executable bits, so the same files give the same bytes. Pack omits .git, .direnv and
// the result links of 'nix build'.
func Pack(dir fs.FS) ([]byte, error) {
	if _, err := fs.Stat(dir, "flake.nix"); err != nil {
		return nil, fmt.Errorf("%w: flake.nix is missing: %w", ErrPack, err)
	}

	p := &packer{dir: dir}
	p.writer = tar.NewWriter(&p.archive)
	if err := fs.WalkDir(dir, ".", p.visit); err != nil {
		return nil, err
	}
	if err := p.writer.Close(); err != nil {
		return nil, fmt.Errorf("finish the archive of the flake: %w", err)
	}
	return p.archive.Bytes(), nil
}

// packer is the state of Pack.
type packer struct {
	dir     fs.FS
	archive bytes.Buffer
	writer  *tar.Writer // writes to archive
	files   int
}

// visit is an fs.WalkDirFunc that packs, skips or rejects an entry.
func (p *packer) visit(name string, entry fs.DirEntry, err error) error {
	if err != nil {
		return fmt.Errorf("list the files of the flake: %w", err)
	}

	base := path.Base(name)
	if entry.IsDir() {
		if base == ".git" || base == ".direnv" {
			return fs.SkipDir
		}
		return nil
	}

	isLink := entry.Type()&fs.ModeSymlink != 0
	if isLink && strings.HasPrefix(base, "result") {
		return nil
	}
	if !entry.Type().IsRegular() {
		return fmt.Errorf("%w: %s is not a regular file (links are not supported)", ErrPack, name)
	}

	p.files++
	if p.files > maxPackedFiles {
		return fmt.Errorf("%w: it has more than %d files", ErrPack, maxPackedFiles)
	}
	return p.addFile(name)
}

func (p *packer) addFile(name string) error {
	f, err := p.dir.Open(name)
	if err != nil {
		return fmt.Errorf("pack the flake: %w", err)
	}
	defer f.Close()

	info, err := f.Stat()
	if err != nil {
		return fmt.Errorf("pack the flake: %w", err)
	}
	if int64(p.archive.Len())+info.Size() > MaxPacked-tarOverhead {
		return fmt.Errorf("%w: with %s, it is larger than %d MiB; the directory of a flake should contain only sources",
			ErrPack, name, MaxPacked>>20)
	}

	header := &tar.Header{Name: name, Size: info.Size(), Mode: 0o644, Format: tar.FormatPAX}
	if info.Mode()&0o111 != 0 {
		header.Mode = 0o755
	}
	if err := p.writer.WriteHeader(header); err != nil {
		return fmt.Errorf("pack %s: %w", name, err)
	}
	if _, err := io.Copy(p.writer, f); err != nil {
		return fmt.Errorf("pack %s: %w", name, err)
	}
	return nil
}

// Unpack calls put for each file of a packed directory. The archive is untrusted: Unpack accepts
// only regular files below the directory, within the limits of Pack.
func Unpack(r io.Reader, put func(name string, executable bool, content []byte) error) error {
	archive := tar.NewReader(io.LimitReader(r, MaxPacked))
	seen := map[string]bool{}
	for {
		header, err := archive.Next()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return fmt.Errorf("%w: %w", ErrPack, err)
		}

		isBelowDir := fs.ValidPath(header.Name) && header.Name != "."
		isAllowed := isBelowDir && header.Typeflag == tar.TypeReg && !seen[header.Name]
		if !isAllowed || len(seen) == maxPackedFiles {
			return fmt.Errorf("%w: %.100q is not allowed in a packed flake", ErrPack, header.Name)
		}
		seen[header.Name] = true

		content, err := io.ReadAll(archive)
		if err != nil {
			return fmt.Errorf("%w: %w", ErrPack, err)
		}
		executable := header.Mode&0o111 != 0
		if err := put(header.Name, executable, content); err != nil {
			return err
		}
	}
}
