"""The recipes in docs/rag.md, with which LangChain and LlamaIndex read a collection that `quiver import` made."""

import json
import subprocess

import pytest
from langchain_core.embeddings import Embeddings
from llama_index.core.embeddings import BaseEmbedding
from qdrant_client import QdrantClient

import topic_model
from pages import blocks
from quiver_server import REPOSITORY, Server

_, LANGCHAIN_RETRIEVER, LLAMA_INDEX_RETRIEVER, _, LANGCHAIN_STORE, LLAMA_INDEX_STORE = blocks("docs/rag.md", "python")
# Only a search by meaning finds this answer.
QUESTION, ANSWER = "Which vegetable?", "A potato grows underground."


class LangChainEmbeddings(Embeddings):
    def embed_query(self, text):
        return topic_model.embed(text)

    def embed_documents(self, texts):
        return [topic_model.embed(text) for text in texts]


class LlamaIndexEmbeddings(BaseEmbedding):
    def _get_query_embedding(self, query):
        return topic_model.embed(query)

    async def _aget_query_embedding(self, query):
        return topic_model.embed(query)

    def _get_text_embedding(self, text):
        return topic_model.embed(text)


@pytest.fixture(scope="module")
def imported(tmp_path_factory):
    folder = tmp_path_factory.mktemp("manual")
    (folder / "guide.md").write_text(f"# Strings\n\nA violin has four.\n\n# Garden\n\n{ANSWER}\n\n# Kitchen\n\nDescale the kettle.\n")
    with topic_model.served() as model, Server(settings={"INFERENCE__MODELS": json.dumps([model])}) as server:
        subprocess.run([server.binary, "import", "manual", "guide.md", "--url", server.url], cwd=folder, check=True)
        yield QdrantClient(server.url, check_compatibility=False)


@pytest.fixture
def run(imported, monkeypatch):
    """Runs a recipe, and returns its variables. tests/clients also runs the retrievers with the page's reranker."""
    monkeypatch.syspath_prepend(REPOSITORY / "python")
    import quiver

    def run_recipe(recipe, **names):
        names |= {"client": imported, "passages": lambda question: quiver.search_texts(imported, "manual", question)}
        exec(recipe, names)
        return names

    return run_recipe


def test_langchain_retriever(run):
    best = run(LANGCHAIN_RETRIEVER)["retriever"].invoke(QUESTION)[0]
    assert (best.page_content, best.metadata["source"], best.metadata["heading"]) == (ANSWER, "guide.md", "Garden")
    assert "_import" not in best.metadata


def test_llama_index_retriever(run):
    best = run(LLAMA_INDEX_RETRIEVER)["Retriever"]().retrieve(QUESTION)[0]
    assert (best.text, best.metadata["source"]) == (ANSWER, "guide.md") and best.score > 0
    assert "_import" not in best.metadata


def test_langchain_store(run):
    best = run(LANGCHAIN_STORE, embeddings=LangChainEmbeddings())["retriever"].invoke(QUESTION)[0]
    assert best.page_content == ANSWER and "_id" in best.metadata and "source" not in best.metadata


def test_llama_index_store(run):
    best = run(LLAMA_INDEX_STORE, embeddings=LlamaIndexEmbeddings())["retriever"].retrieve(QUESTION)[0]
    assert (best.text, best.metadata["source"]) == (ANSWER, "guide.md") and "_import" in best.metadata
