package nixflake

import (
	"fmt"
	"io"
	"maps"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
)

var (
	// As in Nix, the version begins at the first hyphen before a digit. The name of an output may follow. A package
	// chooses those names freely, so each last word that begins and ends with a letter counts as one.
	packageName = regexp.MustCompile(`^[0-9a-z]{32}-(.+?)-([0-9].*?)(-([a-z][a-z0-9]*[a-z]|lib32|modules-shrunk))?(\.drv)?$`)
	// fileName matches the "version" of a store path that is a source or a configuration file.
	fileName = regexp.MustCompile(`\.(tar|tgz|zip|gz|xz|bz2|zst|lz|patch|diff|conf|rules|service|network|link|json|sh)\b`)
)

// Packages returns the packages among paths of a Nix store as "NAME VERSION", sorted. Paths without
// a version are left out.
func Packages(storePaths []string) (list []string) {
	for _, storePath := range storePaths {
		match := packageName.FindStringSubmatch(path.Base(storePath))
		if match == nil {
			continue
		}

		name := match[1]
		version := match[2]
		if !fileName.MatchString(version) {
			list = append(list, name+" "+version)
		}
	}

	slices.Sort(list)
	return slices.Compact(list)
}

// guestListSuffix ends the name of the file that modules/core/packages.nix builds.
const guestListSuffix = "-blixard-guest-packages"

// InstalledPackages is Packages for the closure of a built runner, with the packages on its store disk.
func InstalledPackages(closure []string) ([]string, error) {
	const maxListBytes = 4 << 20

	i := slices.IndexFunc(closure, func(storePath string) bool { return strings.HasSuffix(storePath, guestListSuffix) })
	if i < 0 {
		return Packages(closure), nil
	}

	// A flake can build anything under that name, such as a link to a file of this machine.
	file, err := os.OpenInRoot(path.Split(closure[i]))
	if err != nil {
		return nil, fmt.Errorf("open the list of the guest's packages: %w", err)
	}
	defer file.Close()

	list, err := io.ReadAll(io.LimitReader(file, maxListBytes))
	if err != nil {
		return nil, fmt.Errorf("read the list of the guest's packages: %w", err)
	}
	return Packages(append(strings.Fields(strings.ToValidUTF8(string(list), "")), closure...)), nil
}

// PackageChange is a package whose versions differ between two lists. A missing package has no versions.
type PackageChange struct {
	Name     string
	From, To []string
}

func versionsByName(packages []string) map[string][]string {
	versions := map[string][]string{}
	for _, p := range packages {
		name, version, _ := strings.Cut(p, " ")
		versions[name] = append(versions[name], version)
	}
	return versions
}

// DiffPackages compares two results of Packages.
func DiffPackages(from, to []string) (changes []PackageChange) {
	before := versionsByName(from)
	after := versionsByName(to)
	all := versionsByName(slices.Concat(from, to))

	for _, name := range slices.Sorted(maps.Keys(all)) {
		if !slices.Equal(before[name], after[name]) {
			changes = append(changes, PackageChange{Name: name, From: before[name], To: after[name]})
		}
	}
	return changes
}

// PredictPackages returns the versions that installed packages will have after a build from inputs.
// Only the build shows which other inputs are installed, too.
func PredictPackages(installed, inputs []string) (list []string) {
	available := versionsByName(inputs)
	for _, p := range installed {
		name, version, _ := strings.Cut(p, " ")
		switch candidates := available[name]; {
		case slices.Contains(candidates, version):
			list = append(list, p)
		case len(candidates) > 0:
			list = append(list, name+" "+closestVersion(candidates, version))
		}
	}

	slices.Sort(list)
	return slices.Compact(list)
}

// closestVersion returns the first candidate that shares the longest prefix with version. A package may have several
// candidates, because the bootstrap of nixpkgs adds much older versions.
func closestVersion(candidates []string, version string) string {
	return slices.MaxFunc(candidates, func(a, b string) int {
		return commonPrefix(a, version) - commonPrefix(b, version)
	})
}

func commonPrefix(a, b string) (n int) {
	for n < min(len(a), len(b)) && a[n] == b[n] {
		n++
	}
	return n
}
