package kubeconfig

import "path/filepath"

// List is the files that kubectl reads. The first that says something counts, and one that cannot be read says nothing.
type List []File

// ListOf is all of $KUBECONFIG, or else the file that Find chooses.
func ListOf(env func(string) string, home func(user string) (string, error)) List {
	var list List
	for _, path := range filepath.SplitList(env("KUBECONFIG")) {
		if path != "" {
			list = append(list, File{Path: path})
		}
	}
	if k, err := Find(env, home); list == nil && err == nil {
		return List{k}
	}
	return list
}

// Current is File.Current of them all.
func (l List) Current() string { return l.first(File.Current) }

// Server is File.Server of them all.
func (l List) Server(name string) string {
	return l.first(func(k File) (string, error) { return k.Server(name) })
}

func (l List) first(read func(File) (string, error)) string {
	for _, k := range l {
		if said, err := read(k); err == nil && said != "" {
			return said
		}
	}
	return ""
}
