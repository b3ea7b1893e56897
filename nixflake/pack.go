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
	MaxPacked      = 64 << 20
	maxPackedFiles = 10_000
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
	var b bytes.Buffer
	w := tar.NewWriter(&b)
	count := 0
	err := fs.WalkDir(dir, ".", func(name string, d fs.DirEntry, err error) error {
		base := path.Base(name)
		switch {
		case err != nil:
			return err
		case d.IsDir() && (base == ".git" || base == ".direnv"):
			return fs.SkipDir
		case d.IsDir():
			return nil
		case d.Type()&fs.ModeSymlink != 0 && strings.HasPrefix(base, "result"):
			return nil
		case !d.Type().IsRegular():
			return fmt.Errorf("%w: %s is not a regular file (links are not supported)", ErrPack, name)
		}
		count++
		if count > maxPackedFiles {
			return fmt.Errorf("%w: it has more than %d files", ErrPack, maxPackedFiles)
		}
		return packFile(w, dir, name, &b)
	})
	if err == nil {
		err = w.Close()
	}
	return b.Bytes(), err
}

func packFile(w *tar.Writer, dir fs.FS, name string, b *bytes.Buffer) error {
	f, err := dir.Open(name)
	if err != nil {
		return err
	}
	defer f.Close()
	st, err := f.Stat()
	if err != nil {
		return err
	}
	if int64(b.Len())+st.Size() > MaxPacked-4096 {
		return fmt.Errorf("%w: with %s, it is larger than %d MiB; the directory of a flake should contain only sources", ErrPack, name, MaxPacked>>20)
	}
	h := &tar.Header{Name: name, Size: st.Size(), Mode: 0o644, Format: tar.FormatPAX}
	if st.Mode()&0o111 != 0 {
		h.Mode = 0o755
	}
	if err := w.WriteHeader(h); err != nil {
		return err
	}
	_, err = io.Copy(w, f)
	return err
}

// Unpack calls put for each file of a packed directory. The archive is untrusted: Unpack accepts
// only regular files below the directory, within the limits of Pack.
func Unpack(r io.Reader, put func(name string, executable bool, content []byte) error) error {
	t := tar.NewReader(io.LimitReader(r, MaxPacked))
	seen := map[string]bool{}
	for {
		h, err := t.Next()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return fmt.Errorf("%w: %w", ErrPack, err)
		}
		if h.Typeflag != tar.TypeReg || !fs.ValidPath(h.Name) || h.Name == "." || seen[h.Name] || len(seen) == maxPackedFiles {
			return fmt.Errorf("%w: %.100q is not allowed in a packed flake", ErrPack, h.Name)
		}
		seen[h.Name] = true
		content, err := io.ReadAll(t)
		if err != nil {
			return fmt.Errorf("%w: %w", ErrPack, err)
		}
		if err := put(h.Name, h.Mode&0o111 != 0, content); err != nil {
			return err
		}
	}
}
