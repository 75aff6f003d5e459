module kuorum/upstream/heap

go 1.26.0
