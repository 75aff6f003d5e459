// Package yamljson writes and reads YAML by way of JSON, as Kubernetes does: a type needs one set of tags, its
// methods for JSON count, and bytes are base64.
package yamljson

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"strings"

	"go.yaml.in/yaml/v3"
)

// Marshal is what encoding/json makes of value, laid out as kubectl does it: keys in order, lists not indented. Strings that
// YAML 1.1 would take for something else, such as no, are in quotes. A json.RawMessage is converted as it is.
func Marshal(value any) ([]byte, error) {
	data, err := json.Marshal(value)
	if err != nil {
		return nil, err
	}
	decoder := json.NewDecoder(bytes.NewReader(data))
	decoder.UseNumber()
	var tree any
	if err := decoder.Decode(&tree); err != nil {
		return nil, err
	}
	var out bytes.Buffer
	encoder := yaml.NewEncoder(&out)
	encoder.SetIndent(2)
	encoder.CompactSeqIndent()
	if err := errors.Join(encoder.Encode(exact(tree)), encoder.Close()); err != nil {
		return nil, err
	}
	return out.Bytes(), nil
}

// exact has the values of a tree written so that they are read as they are.
func exact(tree any) any {
	switch node := tree.(type) {
	case json.Number: // with all its digits: IDs of etcd have 64 bits
		return &yaml.Node{Kind: yaml.ScalarNode, Value: node.String()}
	case string:
		if strings.HasPrefix(node, "\t") { // of several such lines the library makes a block that nobody can read
			return &yaml.Node{Kind: yaml.ScalarNode, Value: node, Style: yaml.DoubleQuotedStyle}
		}
	case []any:
		for i, item := range node {
			node[i] = exact(item)
		}
	case map[string]any:
		for key, item := range node {
			node[key] = exact(item)
		}
	}
	return tree
}

// Unmarshal reads the first document of data, which may be JSON, as encoding/json would. A key that is there twice is an error.
func Unmarshal(data []byte, into any) error {
	decoder, err := asJSON(data)
	if err != nil {
		return err
	}
	return decoder.Decode(into)
}

// UnmarshalStrict is Unmarshal that also fails at a field which into does not have.
func UnmarshalStrict(data []byte, into any) error {
	decoder, err := asJSON(data)
	if err != nil {
		return err
	}
	decoder.DisallowUnknownFields()
	return decoder.Decode(into)
}

func asJSON(data []byte) (*json.Decoder, error) {
	var tree any
	if err := yaml.Unmarshal(data, &tree); err != nil {
		return nil, err
	}
	text, err := json.Marshal(tree)
	if err != nil {
		return nil, fmt.Errorf("it is YAML that JSON cannot say: %w", err)
	}
	return json.NewDecoder(bytes.NewReader(text)), nil
}
