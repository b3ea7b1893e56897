package archive

import (
	"archive/tar"
	"errors"
	"fmt"
	"io"
	"path"
	"path/filepath"
	"strings"
)

// ErrTruncated is the error of a reader from [RequireEnd].
var ErrTruncated = errors.New("the data are not a complete tar archive")

// RequireEnd returns a reader that fails at the end of r. A tar reader stops before that, at the archive's end mark.
// Otherwise it would accept an archive that was cut off between two entries.
func RequireEnd(r io.Reader) io.Reader { return io.MultiReader(r, truncation{}) }

type truncation struct{}

func (truncation) Read([]byte) (int, error) { return 0, ErrTruncated }

// Relay copies the untrusted archive of a directory, and gives it another top entry.
type Relay struct {
	// From and To name the directory in the original and in the copy; empty: ".".
	From, To string
	// Keep, if set, is called for each entry with its new name, and reports whether the copy has it.
	Keep func(*tar.Header) bool
}

// Copy rejects an entry or a hard link that leads out of the directory, or through a symbolic link of the archive.
// The copy gets its end mark only after r has ended without an error.
func (relay Relay) Copy(w io.Writer, r io.Reader) error {
	in := tar.NewReader(RequireEnd(r))
	out := tar.NewWriter(w)
	names := renamer{Relay: relay, links: map[string]bool{}}
	for {
		header, err := nextEntry(in)
		if err == io.EOF {
			break
		}
		if err != nil {
			return err
		}

		if describesArchive(header) {
			continue
		}
		if err := names.rewrite(header); err != nil {
			return err
		}
		if relay.Keep != nil && !relay.Keep(header) {
			continue
		}

		if err := out.WriteHeader(header); err != nil {
			return err
		}
		if _, err := io.Copy(out, in); err != nil {
			return err
		}
	}

	// A wrong checksum or the failure of a program shows only after the last byte.
	if _, err := io.Copy(io.Discard, r); err != nil {
		return err
	}
	return out.Close()
}

// maxLinkBytes limits the memory for the names of an archive's symbolic links: over a million.
const maxLinkBytes = 192 << 20

type renamer struct {
	Relay
	links     map[string]bool // the symbolic links so far, by their new names
	linkBytes int
}

// rewrite changes a header for the copy.
func (r *renamer) rewrite(header *tar.Header) (err error) {
	header.Format = tar.FormatPAX
	header.Uname = "" // the same name has another id on another machine
	header.Gname = ""
	header.Name, err = r.rename(header.Name)
	if err != nil {
		return err
	}
	if header.Name == path.Clean(r.To) && header.Typeflag != tar.TypeDir {
		return errors.New("the top entry of the archive is not a directory")
	}

	switch header.Typeflag {
	case tar.TypeReg, tar.TypeChar, tar.TypeBlock, tar.TypeFifo:
	case tar.TypeGNUSparse:
		header.Typeflag = tar.TypeReg // the reader fills the holes
	case tar.TypeDir:
		header.Name += "/"
	case tar.TypeSymlink:
		return r.addLink(header.Name)
	case tar.TypeLink:
		header.Linkname, err = r.rename(header.Linkname)
		if err != nil {
			return err
		}
		if r.links[header.Linkname] {
			return r.addLink(header.Name)
		}
	default:
		return fmt.Errorf("%.200q: %w", header.Name, errUnknownType)
	}
	return nil
}

func (r *renamer) addLink(name string) error {
	const bytesPerLink = 50 // an estimate, without the name
	r.linkBytes += bytesPerLink + len(name)
	if r.linkBytes > maxLinkBytes {
		return errors.New("the archive has too many symbolic links")
	}
	r.links[strings.Clone(name)] = true
	return nil
}

// rename returns the new name of an entry. As in tar, a slash at the beginning is ignored.
func (r *renamer) rename(name string) (string, error) {
	below, err := filepath.Rel(path.Join("top", r.From), "top/"+name)
	if err != nil || !filepath.IsLocal(below) {
		return "", fmt.Errorf("the archive has the entry %.200q, which is outside of its directory", name)
	}

	renamed := path.Join(r.To, below)
	for end := range len(renamed) {
		if renamed[end] == '/' && r.links[renamed[:end]] {
			return "", fmt.Errorf("the archive has the entry %.200q, which is behind a symbolic link", name)
		}
	}
	return renamed, nil
}
