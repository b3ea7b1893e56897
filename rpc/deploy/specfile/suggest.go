package specfile

import (
	"cmp"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/reflect/protoreflect"
)

// synonyms has the keys for words that other tools use.
var synonyms = map[string]string{
	"command": "args", "container": "image", "environment": "env", "id": "name", "networks": "interfaces", "path": "packed", "volumes": "disks",
}

var (
	capital    = regexp.MustCompile(`([a-z])([A-Z])`)
	unitSuffix = regexp.MustCompile(`^(.*?)(?:_(bytes|mib|ms))?$`)
)

// suggest returns the advice for a key that a message does not have.
func (r *reader) suggest(m protoreflect.MessageDescriptor, key, value string) string {
	snake := strings.ToLower(strings.ReplaceAll(capital.ReplaceAllString(fmt.Sprintf("%.80s", key), "${1}_$2"), "-", "_"))
	word := snake
	unit := ""
	if parts := unitSuffix.FindStringSubmatch(snake); parts != nil {
		word = parts[1]
		unit = parts[2]
	}
	if m == document && document.Fields().ByName(protoreflect.Name(word)) != nil && findField(m, word) == nil {
		return "'blixard vm get NAME --spec' prints a VM as a spec file"
	}
	if m == document && findField(kinds[vmKind].ProtoReflect().Descriptor(), word) != nil && findField(m, word) == nil {
		return deployAdvice
	}
	for _, candidate := range []string{word, synonyms[word]} {
		if findField(m, candidate) != nil {
			return "write " + join(": ", candidate, withUnit(value, unit))
		}
	}
	var keys, elsewhere []string
	for _, f := range fieldsOf(m) {
		keys = append(keys, keyOf(f))
	}
	for parent, f := range allFields(r.root) {
		if keyOf(f) == word || keyOf(f) == synonyms[word] && parent == "" {
			elsewhere = append(elsewhere, cmp.Or(parent, "the top level")+" has "+keyOf(f))
		}
	}
	switch nearest := nearestKey(word, keys); {
	case len(elsewhere) > 0:
		return "move it: " + strings.Join(elsewhere, ", ")
	case nearest != "":
		return fmt.Sprintf("did you mean %s?", nearest)
	case len(keys) == 0:
		return "remove it"
	}
	return "use " + alternatives(keys)
}

// withUnit returns the value of a key such as memory_mib as a file writes it, or "".
func withUnit(value, unit string) string {
	n, err := strconv.ParseUint(value, 10, 40)
	switch {
	case err != nil:
	case unit == "bytes":
		return formatSize(n)
	case unit == "mib":
		return formatSize(n << 20)
	case unit == "ms":
		return formatDuration(time.Duration(n) * time.Millisecond)
	}
	return ""
}

// nearestKey returns the key that a word most likely means, or "".
func nearestKey(word string, keys []string) (nearest string) {
	least := len(word)/2 + 1
	for _, key := range keys {
		if strings.HasPrefix(key, word+"_") {
			return key
		}
		if d := editDistance(word, key); d < least {
			nearest = key
			least = d
		}
	}
	return nearest
}

// editDistance returns the Levenshtein distance.
func editDistance(a, b string) int {
	row := make([]int, len(b)+1)
	for j := range row {
		row[j] = j
	}
	for i := range len(a) {
		diagonal := row[0]
		row[0] = i + 1
		for j := range len(b) {
			cost := diagonal
			if a[i] != b[j] {
				cost = 1 + min(diagonal, row[j], row[j+1])
			}
			diagonal = row[j+1]
			row[j+1] = cost
		}
	}
	return row[len(b)]
}
