"""Functions, casts and comparisons of vectors."""

from .logic import TESTS, typed

VECTORS = ["'[0,0,0]'", "'[-0.0,0,0]'", "'[1,2,3]'", "'[0.1,0.2,0.3]'", "'[-3,1e-20,7.25]'",
           "'[3e38,-3e38,1]'"]

COLUMNS = {
    "v3": ("vector(3)", "vector", VECTORS),
    "vn": ("vector", "ragged", VECTORS[2:4] + ["'[]'", "'[1]'", "'[1,2]'", "'[-1,2,3,4]'"]),
}
CONSTANTS = {"vector": [f"vec_from_text({vector})" for vector in VECTORS]}
DISTANCES = ["l1_distance", "l2_distance", "negative_inner_product", "cosine_distance"]
FUNCTIONS = {
    "vector": ["cast({vector} as vector(3))", "cast({ragged} as vector(3))",
               "cast({vector} as vector)"],
    "condition": typed(TESTS[:-1], "vector") + ["{ragged} < {vector}", "{ragged} <=> {vector}"],
    "int": ["vec_dims({ragged})"],
    "real": [f"vec_{name}({{vector}}, {{vector}})" for name in DISTANCES]
            + ["vec_l2_norm({vector})", "vec_l2_norm({ragged})",
               "vec_l2_distance({ragged}, {vector})"],
    "text": ["vec_as_text({vector})", "vec_as_text({ragged})", "cast({vector} as char)",
             "cast({vector} as char(6))"],
}
