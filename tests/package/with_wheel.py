"""Tests that `test_package.py` copies out of the checkout and runs in a new environment with the wheel."""

import shutil
import subprocess

import pytest
from langchain_core.embeddings import DeterministicFakeEmbedding
from langchain_qdrant import QdrantVectorStore as LangChainStore
from llama_index.core import MockEmbedding, VectorStoreIndex
from llama_index.core.schema import QueryBundle, TextNode
from llama_index.vector_stores.qdrant import QdrantVectorStore as LlamaIndexStore
from qdrant_client import models


@pytest.fixture(params=[False, True], ids=["rest", "grpc"])
def quiver_options(request):
    return {"prefer_grpc": request.param}


def test_the_program_is_on_the_path():
    assert subprocess.check_output(["quiver", "--version"]).startswith(b"quiver ")
    assert not shutil.which("cargo") and not shutil.which("node")


def test_langchain(quiver_client):
    quiver_client.create_collection("books", models.VectorParams(size=8, distance="Cosine"))
    store = LangChainStore(quiver_client, "books", DeterministicFakeEmbedding(size=8))
    store.add_texts(["Emma", "Dracula"])
    assert store.similarity_search("Dracula", k=1)[0].page_content == "Dracula"


def test_llama_index(quiver_client):
    store = LlamaIndexStore("books", client=quiver_client)
    store.add([TextNode(text="Emma", embedding=[1, 0]), TextNode(text="Dracula", embedding=[0, 1])])
    retriever = VectorStoreIndex.from_vector_store(store, MockEmbedding(2)).as_retriever()
    assert [hit.text for hit in retriever.retrieve(QueryBundle("", embedding=[0.1, 0.9]))] == ["Dracula", "Emma"]
